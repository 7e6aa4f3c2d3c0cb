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
