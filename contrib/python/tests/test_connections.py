"""When a connection is used again, what an answer may look like, and what an error blames."""

import json
import socket
import unittest
from unittest import mock

import rumormill
from network import TIMEOUT, PeerCase, in_thread, until
from proxy import Proxy
from rumormill._answer import Answer
from rumormill._body import encode
from rumormill._connection import Broken, Connection, Limit
from rumormill._events import EventParser
from rumormill._steps import Steps


class ConnectionTest(PeerCase):
    def test_ordinary_refusals_and_blocks_keep_their_connection(self) -> None:
        proxy = Proxy(self)
        with self.peer.connect().lock("job"), rumormill.connect(proxy.address) as client:
            self.assertEqual([client.get("absent"), client.delete("absent")], [None, False])
            self.assertRaises(rumormill.LockTaken, client.lock("job", wait=0).__enter__)
            for block in [client.lock("other"), client.register("here", 1)]:
                with block:
                    pass
            self.assertEqual([client.put("key", 1), proxy.connections], [True, 1])

    def test_the_connections_of_a_burst_are_closed_later(self) -> None:
        proxy = Proxy(self)
        self.peer.freeze()
        with rumormill.connect(proxy.address) as client:
            requests = [in_thread(client.items) for _ in range(4)]
            until("all are sent", lambda: len(proxy.requests) == 4)
            self.peer.thaw()
            self.assertEqual([request.result(TIMEOUT) for request in requests], [{}] * 4)
            with mock.patch("rumormill._connection._IDLE", 1):
                until("one is left", lambda: client.items() == {} and len(proxy.clients) == 1)

    def test_the_address_is_not_blamed_for_a_peer_that_hangs_or_ends(self) -> None:
        client = self.peer.connect(retry_for=0)
        client.put("key", 1)
        self.peer.freeze()
        with mock.patch("rumormill._connection.TIMEOUT", 0.1):
            self.assertRaisesRegex(rumormill.Unavailable, "timed out; [^-]* frozen or overloaded$", client.get, "key")
        self.peer.thaw()
        proxy = Proxy(self)
        with rumormill.connect(proxy.address, retry_for=0) as client:
            client.get("key")
            self.peer.freeze()
            request = in_thread(lambda: client.get("key"))
            until("it is sent", lambda: len(proxy.requests) == 2)
            proxy.cut()
            self.assertRaisesRegex(rumormill.Unavailable, "closed; the peer may have stopped$", request.result)

    def test_the_address_is_not_blamed_for_a_lack_of_files_or_a_mistake(self) -> None:
        script = """
            import resource
            resource.setrlimit(resource.RLIMIT_NOFILE, (3, 3))
            try: rumormill.connect(address, retry_for=0).get("key")
            except rumormill.Unavailable as error: print(error)
        """
        self.assertRegex(self.output_of(script)[0], "^this process cannot open a connection.*ulimit -n$")
        proxy = Proxy(self)
        with rumormill.connect(proxy.address) as client, client.lock("job"):
            self.assertRaisesRegex(rumormill.Refused, "name of a lock cannot be empty", client.lock("").__enter__)

    def test_a_value_far_beyond_the_limit_names_it(self) -> None:
        client = self.peer.connect()
        with self.assertRaisesRegex(rumormill.Refused, "at most 1 MiB") as refused:
            client.put("key", "x" * (50 << 20))
        self.assertEqual([refused.exception.status, client.put("key", "x" * ((1 << 20) - 2))], [413, True])


class BodyTest(unittest.TestCase):
    def test_a_long_string_is_encoded_as_json_does(self) -> None:
        text = "".join(map(chr, range(3000))) + '\\n\\\\"\U0001f600'
        self.assertEqual(encode(text), json.dumps(text, ensure_ascii=False).encode())
        self.assertRaises(ValueError, encode, text + "\ud800")


class EventTest(unittest.TestCase):
    def test_an_event_may_arrive_in_parts_with_a_comment_in_between(self) -> None:
        lines = ["id: 1", ": still here", 'data: {"a": "b: c"}\r', "\r", ": still here", "", "event:x", "data: 2", ""]
        expected = [{"id": "1", "data": {"a": "b: c"}, "size": 13}, {"event": "x", "data": 2, "size": 1}]
        for cut in range(1, len(lines)):
            parser = EventParser()
            events = [event for part in [lines[:cut], lines[cut:]] for event in parser.events_in("\n".join(part))]
            self.assertEqual(events, expected)


class AnswerTest(unittest.TestCase):
    def test_the_address_is_blamed_for_another_program(self) -> None:
        for answer in [b"", b"SSH-2.0-OpenSSH\r\n", b"HTTP/1.1 200 OK\r\n\r\n<html>", b"x" * 100_000]:
            with socket.create_server(("127.0.0.1", 0)) as server:
                request = in_thread(rumormill.connect(f"127.0.0.1:{server.getsockname()[1]}", retry_for=0).items)
                with server.accept()[0] as connection:
                    connection.recv(1 << 16)
                    connection.sendall(answer)
                self.assertRaisesRegex(rumormill.Unavailable, "with this address as its --http", request.result)

    def test_a_write_is_not_sent_over_a_new_connection_that_is_closed_already(self) -> None:
        open_connection = Connection.open

        def open_and_lose(host: bytes, port: int, limit: Limit) -> Steps[Connection]:
            connection = yield from open_connection(host, port, limit)
            server.accept()[0].close()
            until("the close has arrived", lambda: not connection.is_reusable())
            return connection

        with socket.create_server(("127.0.0.1", 0)) as server, mock.patch.object(Connection, "open", open_and_lose):
            client = rumormill.connect(f"127.0.0.1:{server.getsockname()[1]}", retry_for=0)
            self.assertRaises(rumormill.Unavailable, client.put, "key", 1)

    def test_each_framing_is_read_in_pieces_of_any_size(self) -> None:
        answers = {
            b"HTTP/1.1 200 OK\r\nContent-Length: 7\r\n\r\n[1,\n22]": False,
            b"HTTP/1.1 100 Continue\r\n\r\nHTTP/1.1 200\r\nconnection:Close\r\ncontent-length:7\r\n\r\n[1,\n22]": True,
            b"HTTP/1.1 200 OK\r\nTransfer-Encoding: chunked\r\n\r\n4;x\r\n[1,\n\r\n3\r\n22]\r\n0\r\nA:b\r\n\r\n": False,
            b"HTTP/1.0 200 OK\r\n\r\n[1,\n22]": True,
        }
        for text, will_close in answers.items():
            for size in range(1, len(text) + 1):
                answer = Answer()
                for start in range(0, len(text), size):
                    self.assertFalse(answer.is_complete)
                    answer.add(text[start : start + size])
                if text.startswith(b"HTTP/1.0"):
                    answer.add(b"")
                found = (answer.is_complete, answer.status, answer.json(), answer.will_close)
                self.assertEqual(found, (True, 200, [1, 22], will_close))

    def test_a_cut_answer_is_no_answer(self) -> None:
        for rest in [b"Content-Len", b"Content-Length: 3\r\n\r\n12", b"Transfer-Encoding: chunked\r\n\r\n2\r\n12\r\n"]:
            answer = Answer()
            answer.add(b"HTTP/1.1 200 OK\r\n" + rest)
            self.assertRaises(Broken, answer.add, b"")
