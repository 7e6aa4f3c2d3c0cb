"""Signal handlers that use the client, and exceptions that interrupt it."""

from network import GEVENT, PeerCase


class SignalTest(PeerCase):
    def test_the_timeout_error_of_a_handler_reaches_the_program(self) -> None:
        script = """
            def handler(*_): raise TimeoutError("the program's own")
            signal.signal(signal.SIGALRM, handler)
            with client.lock("job", ttl=60):
                signal.setitimer(signal.ITIMER_REAL, 0.3)
                try:
                    with client.lock("job", wait=5): pass
                except TimeoutError as error: print(error)
        """
        self.assertEqual(self.output_of(script), ["the program's own"])

    def test_the_value_error_of_a_handler_is_not_taken_for_a_garbled_answer(self) -> None:
        script = """
            import json
            def handler(*_): raise ValueError("the program's own")
            signal.signal(signal.SIGALRM, handler)
            json.loads = lambda _: signal.raise_signal(signal.SIGALRM)
            try: client.put("key", 1)
            except ValueError as error: print(error)
        """
        self.assertEqual(self.output_of(script), ["the program's own"])

    def test_a_handler_uses_the_client_that_it_has_interrupted(self) -> None:
        script = """
            numbers = []
            def handler(*_):
                client.put(f"key/{len(numbers)}", 1)
                numbers.append(len(numbers))
                signal.setitimer(signal.ITIMER_REAL, 0.01 * (len(numbers) < 20))
            def read():
                while len(numbers) < 20: client.get("other")
            signal.signal(signal.SIGALRM, handler)
            other = threading.Thread(target=read)
            other.start()
            signal.setitimer(signal.ITIMER_REAL, 0.01)
            read()
            other.join()
            print(len(client.items("key/")))
        """
        self.assertEqual(self.output_of(script), ["20"])

    def test_exceptions_at_any_point_leave_no_turn_lock_or_registration_behind(self) -> None:
        script = """
            import gc, random
            is_armed = False
            def handler(*_):
                if is_armed: raise KeyboardInterrupt
            def work(name, ttl):
                client.put("key", 1)
                with client.register(name, 1, ttl=ttl), client.lock(name, ttl=ttl): client.get("key")
            signal.signal(signal.SIGALRM, handler)
            start = time.monotonic()
            work("first", 600)
            usual = time.monotonic() - start
            for number in range(200):
                try:
                    is_armed = True
                    signal.setitimer(signal.ITIMER_REAL, random.uniform(1e-5, min(usual, 0.1)))
                    work(f"left/{number}", 0.5)
                    is_armed = False
                except BaseException: is_armed = False
            gc.collect()
            while client.items("left/") or sum(each.is_alive() for each in threading.enumerate()) > 1:
                time.sleep(0.05)
            other = threading.Thread(target=lambda: print(client.get("key")))
            other.start()
            other.join()
        """
        self.assertEqual(self.output_of(script), ["1"])

    def test_an_exception_at_the_start_of_a_block_leaves_no_fence_behind(self) -> None:
        script = """
            def interrupt(_): raise KeyboardInterrupt
            rumormill._lock.Grant.block = interrupt
            try:
                with client.lock("job"): pass
            except KeyboardInterrupt: print(client.put("key", 1))
        """
        self.assertEqual(self.output_of(script), ["True"])

    def test_an_interrupted_stream_goes_on(self) -> None:
        script = """
            import gevent
            def alarm():
                signal.signal(signal.SIGALRM, signal.default_int_handler)
                signal.setitimer(signal.ITIMER_REAL, 0.2)
            interrupt = gevent.Timeout(0.2).start if "gevent.monkey" in sys.modules else alarm
            with client.watch("new/") as watch, client.subscribe("news") as messages:
                for stream in [watch, messages]:
                    try:
                        interrupt()
                        next(stream)
                    except (KeyboardInterrupt, gevent.Timeout) as error: print(type(error).__name__)
                client.put("new/key", "value")
                client.publish("news", "text")
                print(next(watch).value, next(messages).payload)
            client.delete("new/key")
        """
        self.assertEqual(self.output_of(script), ["KeyboardInterrupt"] * 2 + ["value text"])
        self.assertEqual(self.output_of(script, GEVENT), ["Timeout"] * 2 + ["value text"])

    def test_a_storm_of_exceptions_loses_no_change(self) -> None:
        script = """
            def handler(_, frame):
                if frame.f_globals["__name__"].startswith("rumormill"): raise KeyboardInterrupt
            watch, values = client.watch("key"), []
            threading.Thread(target=lambda: [client.put("key", value) for value in range(300)]).start()
            signal.signal(signal.SIGALRM, handler)
            signal.setitimer(signal.ITIMER_REAL, 0.0005, 0.0005)
            while len(values) < 300:
                try: values.append(next(watch).value)
                except KeyboardInterrupt: pass
            signal.setitimer(signal.ITIMER_REAL, 0)
            print(values == list(range(300)))
        """
        self.assertEqual(self.output_of(script), ["True"])

    def test_a_handler_closes_the_stream_that_it_has_interrupted(self) -> None:
        script = """
            watch = client.watch("")
            signal.signal(signal.SIGALRM, lambda *_: (print(watch.values), watch.close()))
            signal.setitimer(signal.ITIMER_REAL, 0.2)
            print(list(watch))
        """
        self.assertEqual(self.output_of(script), ["{}", "[]"])
