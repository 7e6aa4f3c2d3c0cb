"""Processes that fork while they use the client."""

from network import PeerCase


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
