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
