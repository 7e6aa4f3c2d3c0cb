"""Processes that fork while they use the client."""

from network import GEVENT, PeerCase


class ForkTest(PeerCase):
    def test_a_child_uses_a_client_with_a_request_under_way(self) -> None:
        script = """
            client.put("parent", "parent")
            client.put("child", "child")
            wrong = []
            def read():
                while True:
                    try: assert client.get("parent") == "parent"
                    except Exception as error: wrong.append(error)
            threading.Thread(target=read, daemon=True).start()
            for _ in range(20):
                if not os.fork():
                    with client: print(client.get("child"))
                    os._exit(0)
                os.wait()
            print(wrong)
        """
        self.assertEqual(self.output_of(script), ["child"] * 20 + ["[]"])

    def test_the_end_of_a_block_in_a_child_leaves_the_lock_and_the_registration(self) -> None:
        script = """
            for end in [sys.exit, lambda: None]:
                with client.register("here", 1, ttl=600), client.lock("job", ttl=600) as held:
                    if child := os.fork():
                        print(os.wait()[1], client.get("here"), held.store.put("key", 1))
                    else:
                        end()
                if not child: sys.exit()
                print(client.get("here"))
        """
        self.assertEqual(self.output_of(script), ["0 1 True", "None"] * 2)

    def test_a_child_cannot_use_the_lock_of_its_parent(self) -> None:
        script = """
            with client.lock("job", ttl=600) as held:
                if not os.fork():
                    for use in [lambda: held.lost, lambda: held.wait(0), lambda: held.store.put("key", 1)]:
                        try: use()
                        except rumormill.WrongProcess as error: print("after the fork" in str(error))
                    os._exit(0)
                os.wait()
            print(client.get("key"))
        """
        self.assertEqual(self.output_of(script), ["True", "True", "True", "None"])

    def test_a_child_under_gevent_renews_nothing_for_its_dead_parent(self) -> None:
        script = """
            with client.register("here", 1, ttl=1), client.lock("job", ttl=1):
                if os.fork(): os._exit(0)
                with client.lock("job", wait=30) as own: print(own.last_holder)
                while client.get("here"): time.sleep(0.05)
                print("ended")
        """
        self.assertEqual(self.output_of(script, GEVENT), ["lost", "ended"])

    def test_a_child_neither_reads_nor_ends_the_streams_of_its_parent(self) -> None:
        script = """
            with client.watch("key") as watch, client.subscribe("news") as messages:
                if not os.fork():
                    for use in [lambda: watch.values, lambda: next(watch), lambda: next(messages)]:
                        try: use()
                        except rumormill.WrongProcess as error: print("after the fork" in str(error))
                    with client.watch("key") as own:
                        for number in range(20):
                            client.put("key", number)
                            client.publish("news", str(number))
                            assert next(own).value == number
                    sys.exit()
                print(os.wait()[1], *{next(watch).value - int(next(messages).payload) for _ in range(20)})
                client.delete("key")
                print(next(watch).value)
        """
        for first in ["", GEVENT]:
            self.assertEqual(self.output_of(script, first), ["True", "True", "True", "0 0", "None"])

    def test_a_used_client_is_pickled_for_a_new_process(self) -> None:
        script = """
            import asyncio, multiprocessing, pickle, rumormill.aio
            with multiprocessing.get_context("spawn").Pool(1) as pool:
                for each in [client, rumormill.connect(address)]:
                    each.put("key", 1)
                    print(pool.apply(each.get, ["key"]), pool.apply(getattr, [each, "metadata"]) == each.metadata)
                try: pool.apply(client.put, ["k" * 1025, 1])
                except rumormill.Refused as error: print(error.status)
            client_for_tasks = rumormill.aio.connect(address)
            asyncio.run(client_for_tasks.put("key", 2))
            print(asyncio.run(pickle.loads(pickle.dumps(client_for_tasks)).get("key")))
            with client.lock("job") as held, client.watch("") as watch:
                for each in [held, watch]:
                    try: pickle.dumps(each)
                    except TypeError as error: print("pass the client" in str(error))
        """
        self.assertEqual(self.output_of(script), ["1 True", "1 True", "400", "2", "True", "True"])
