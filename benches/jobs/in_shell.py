"""The jobs in a shell, with `peer --attach`, redis-cli and etcdctl. Each call is a process, whose start is timed."""

import itertools
import json
import subprocess
from collections.abc import Iterable, Iterator

from servers import guarded
from work import Contestant, Lacking, Work, require

# The release of a lock that the documentation of Redis advises.
REDIS_RELEASE = 'if redis.call("get", KEYS[1]) == ARGV[1] then return redis.call("del", KEYS[1]) end'


class Shell(Contestant):
    #: The exit code of a command that the program does not know, if a release may lack one.
    UNKNOWN_COMMAND: int | None = None

    def run(self, *commands: str) -> str:
        """Times one script with these commands, and returns its output."""
        script = self.servers.folder / "script"
        script.write_text("\n".join(commands))

        self.start()
        done = subprocess.run(["sh", "-e", script], cwd=script.parent, stdin=subprocess.DEVNULL, capture_output=True)
        self.stop()

        if done.returncode == self.UNKNOWN_COMMAND:
            raise Lacking
        require(done.returncode == 0, f"{commands[0]}: {done.stderr.decode()}")
        return done.stdout.decode()

    def for_each_key(self, command: str) -> str:
        """Runs a command for each key. In the command, $key is the key, and $file a file with its value."""
        lines = []
        for number, (key, value) in enumerate(self.work.items.items()):
            (self.servers.folder / f"value-{number}").write_text(value)
            lines.append(f"key={key} file=value-{number}; {command}")
        return self.run(*lines)

    def feed(self, command: str, text: str) -> str:
        """Returns the command with this text as its input."""
        (self.servers.folder / "input").write_text(text)
        return f"{command} < input > /dev/null"

    def publisher(self) -> str:
        """A command that publishes all values."""
        raise NotImplementedError

    @classmethod
    def publish_to(cls, receiver: Contestant) -> None:
        """Starts the clock of a contestant that has subscribed, and a process that publishes all values."""
        command = cls(receiver.servers, receiver.work).publisher()
        receiver.start()
        receiver.enter_context(guarded(command, receiver.servers.folder))

    def handle_messages(self, handler: str) -> list[str]:
        """The handler prints a line once it has subscribed, and then one that ends with each payload."""
        lines = self._follow(handler)
        next(lines)
        self.publish_to(self)
        return [line.split()[-1] for line in itertools.islice(lines, len(self.work.items))]

    def _follow(self, command: str) -> Iterator[str]:
        """The lines of a command that runs until the end of the turn."""
        return iter(self.enter_context(guarded(command, self.servers.folder)).stdout or [])


class PeerShell(Shell):
    UNKNOWN_COMMAND = 2

    @staticmethod
    def backup(work: Work) -> str:
        """The keys of a work, as `export` prints them."""
        count = {"keys": len(work.items)}
        lines = [{"begin": count}, *({"key": key, "value": value} for key, value in work.items.items()), {"end": count}]
        return "".join(json.dumps(line, separators=(",", ":")) + "\n" for line in lines)

    def get(self) -> list[str]:
        return self.for_each_key(f"{self.servers.attach} get --raw $key; echo").split()

    def put(self) -> None:
        self.for_each_key(f"{self.servers.attach} put --text $key - < $file")

    def delete(self) -> None:
        self.for_each_key(f"{self.servers.attach} delete $key")

    def items(self) -> list[str]:
        return list(json.loads(self.run(f"{self.servers.attach} get --prefix {self.work.prefix}")).values())

    def delete_prefix(self) -> None:
        self.run(f"{self.servers.attach} delete --prefix {self.work.prefix}")

    def import_all(self) -> None:
        self.run(self.feed(f"{self.servers.attach} import", self.backup(self.work)))

    def export_all(self) -> list[str]:
        lines = map(json.loads, self.run(f"{self.servers.attach} export").splitlines())
        return [line["value"] for line in lines if "key" in line]

    def watch(self) -> list[str]:
        """The first run of a handler, because the command `watch` has only changes."""
        handler = f"{self.servers.attach} on prefix {self.work.prefix} -- awk 1 2> /dev/null || echo $?"
        line = next(self._follow(handler))
        self.stop()

        if line.strip() == str(self.UNKNOWN_COMMAND):
            raise Lacking
        return list(json.loads(line).values())

    def publish(self) -> None:
        self.for_each_key(f"{self.servers.attach} publish --topic {self.work.prefix} --lines < $file")

    def publish_many(self) -> None:
        self.run(self.publisher())

    def publisher(self) -> str:
        command = f"{self.servers.attach} publish --topic {self.work.prefix} --lines"
        return self.feed(command, "\n".join(self.work.values))

    def receive(self) -> list[str]:
        return self.handle_messages(f"{self.servers.attach} on topic {self.work.prefix} -- awk 1 2>&1")

    def lock(self) -> None:
        self.for_each_key(f"{self.servers.attach} lock {self.work.prefix} --wait 10s -- true")


class RedisShell(Shell):
    def get(self) -> list[str]:
        return self.for_each_key(f"{self.servers.redis_cli} get $key").split()

    def put(self) -> None:
        self.for_each_key(f"{self.servers.redis_cli} -x set $key < $file")

    def delete(self) -> None:
        self.for_each_key(f"{self.servers.redis_cli} del $key")

    def items(self) -> list[str]:
        return self._for_all_keys("mget").split()

    def delete_prefix(self) -> None:
        self._for_all_keys("del")

    def import_all(self) -> None:
        self.run(self._pipeline(["SET", key, value] for key, value in self.work.items.items()))

    export_all = watch = items

    def publish(self) -> None:
        self.for_each_key(f"{self.servers.redis_cli} -x publish {self.work.prefix} < $file")

    def publish_many(self) -> None:
        self.run(self.publisher())

    def publisher(self) -> str:
        return self._pipeline(["PUBLISH", self.work.prefix, payload] for payload in self.work.values)

    def receive(self) -> list[str]:
        """Runs a process for each message, as a handler of a peer does. redis-cli prints three lines for each."""
        return self.handle_messages(f"{self.servers.redis_cli} subscribe {self.work.prefix} | xargs -n 3 echo")

    def lock(self) -> None:
        cli, name = self.servers.redis_cli, self.work.prefix
        take, release = f"{cli} set {name} $key nx ex 10", f"{cli} eval '{REDIS_RELEASE}' 1 {name} $key"
        output = self.for_each_key(f"{take}; env true; {release}")
        require(output.split() == ["OK", "1"] * len(self.work.items), "the lock is taken")

    def _for_all_keys(self, command: str) -> str:
        cli = self.servers.redis_cli
        return self.run(f"{cli} --scan --pattern '{self.work.prefix}*' | xargs {cli} {command}")

    def _pipeline(self, commands: Iterable[list[str]]) -> str:
        protocol = (f"*{len(words)}\r\n" + "".join(f"${len(w)}\r\n{w}\r\n" for w in words) for words in commands)
        return self.feed(f"{self.servers.redis_cli} --pipe", "".join(protocol))


class EtcdShell(Shell):
    def connect(self) -> None:
        self.etcdctl = f"etcdctl --endpoints {self.servers.etcd}"

    def get(self) -> list[str]:
        return self.for_each_key(f"{self.etcdctl} get --print-value-only $key").split()

    def put(self) -> None:
        self.for_each_key(f"{self.etcdctl} put $key < $file")

    def delete(self) -> None:
        self.for_each_key(f"{self.etcdctl} del $key")

    def items(self) -> list[str]:
        return self.run(f"{self.etcdctl} get --print-value-only --prefix {self.work.prefix}").split()

    def delete_prefix(self) -> None:
        self.run(f"{self.etcdctl} del --prefix {self.work.prefix}")

    export_all = watch = items

    def lock(self) -> None:
        self.for_each_key(f"{self.etcdctl} lock {self.work.prefix} true")
