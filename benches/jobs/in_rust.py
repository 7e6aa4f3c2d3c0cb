"""The jobs in a Rust program. tools/jobs.rs does and times them."""

import json

from in_shell import PeerShell
from work import Contestant, require


class PeerRust(Contestant):
    INTERFACE: str

    def do(self, feature: str) -> list[str] | None:
        process = self.servers.rust_process(self.INTERFACE)
        assert process.stdin and process.stdout
        publisher = PeerShell(self.servers, self.work).publisher()
        request = {"feature": feature, "prefix": self.work.prefix, "items": self.work.items, "publisher": publisher}
        print(json.dumps(request), file=process.stdin, flush=True)

        answer = json.loads(process.stdout.readline())
        require("error" not in answer, answer.get("error"))
        self.seconds = answer["seconds"]
        return list(answer["values"])


class PeerClient(PeerRust):
    INTERFACE = "client"


class PeerLibrary(PeerRust):
    INTERFACE = "library"

    def do(self, feature: str) -> list[str] | None:
        # The keys were written at another peer. A watch that is not timed waits until the embedded one has them.
        if feature in ["get", "items", "watch", "delete", "delete_many", "delete_prefix"]:
            super().do("watch")
        return super().do(feature)
