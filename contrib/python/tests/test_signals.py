"""Signal handlers that use the client, and exceptions that interrupt it."""

from network import PeerCase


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
