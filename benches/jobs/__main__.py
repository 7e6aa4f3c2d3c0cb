"""Times everyday jobs through each interface, in turns with Redis, etcd and nginx: python benches/jobs PROGRAMS

A job is named INTERFACE.FEATURE.SIZE, as in python.put_many.large. Each result is checked. The exit code is 1 if a job
has failed. The servers keep their data below TMPDIR, which has to be on a disk.

It needs the package redis, and redis-server, redis-cli, etcd, etcdctl, nginx and wrk in PATH.
"""

import argparse
import contextlib
import fnmatch
import importlib.util
import math
import random
import shutil
import signal
import statistics
import sys
import traceback
from pathlib import Path

import redis
from over_http import WRK_REQUESTS
from servers import Servers
from table import RUST, Effect, Job, all_jobs
from turns import stored, take_turn
from work import Lacking, Work

# Seconds for one round of a job, after which it counts as failed.
ROUND_LIMIT = 300
TOOLS = ["redis-server", "redis-cli", "etcd", "etcdctl", "nginx", "wrk"]

LEGEND = f"""
The figures are median seconds of the whole input, and medians of the rounds' ratios. Below 1, rumormill is quicker.

- rumormill has three seeds and three durable peers, with a key and the default log. `library` is a fourth peer.
- Redis has two replicas, and all three sync each write. It is called through redis-cli in `shell`, and otherwise
  through redis-py, also beside the Rust of `client` and `library`. Many commands go in a pipeline.
- etcd has three members with default settings. Its leader is called through etcdctl in `shell`, and otherwise through
  its JSON gateway, which is slower than gRPC. It confirms a write on two disks, and a read with a quorum.
- `wrk` has the seconds of {WRK_REQUESTS:,} requests for one key over 32 connections, with nginx in place of Redis.
  All other interfaces make one call at a time.
- `receive` lasts from the start of a publisher in the shell until the last message is read.

| job | input | rumormill | Redis or nginx | ratio | goal | etcd | ratio | guarantees beside Redis or nginx |
| --- | --- | --- | --- | --- | --- | --- | --- | --- |"""

#: The seconds of each round, by system.
Times = dict[str, list[float]]


def measure(servers: Servers, job: Job, draw: random.Random, count: int, rounds: int) -> Times:
    times: Times = {system: [] for system in job.contestants}
    effect = job.feature.effect

    # Reads change nothing, so their rounds share the keys. Other rounds need new ones.
    repeats = rounds if effect is Effect.READS else 1
    for _ in range(rounds // repeats):
        work = Work(draw, count, job.input.size)
        with contextlib.ExitStack() as stack:
            signal.alarm(ROUND_LIMIT * repeats)
            for system in job.contestants:
                stack.enter_context(stored(servers, system, work, effect))
            for _ in range(repeats):
                for system, kind in job.contestants.items():
                    times[system].append(take_turn(servers, system, kind, job.feature, work))
    return times


def figure(values: list[float]) -> str:
    """The median with three digits, and without an exponent."""
    median = statistics.median(values)
    return f"{median:.{max(0, 2 - math.floor(math.log10(median)))}f}"


def beside(times: Times, rival: str) -> list[str]:
    if rival not in times:
        return ["", ""]
    ratios = [ours / theirs for ours, theirs in zip(times["rumormill"], times[rival], strict=True)]
    return [figure(times[rival]), figure(ratios)]


def print_row(servers: Servers, job: Job, options: argparse.Namespace) -> bool:
    """Returns whether the job has failed."""
    # Each job has a generator of its own, so that the number also replays a single job.
    draw = random.Random(f"{options.number} {job.name}")
    count = math.ceil(job.input.count * options.scale)
    rival = "nginx" if "nginx" in job.contestants else "Redis"

    times: Times = {}
    try:
        times = measure(servers, job, draw, count, options.rounds)
        ours = figure(times["rumormill"])
    except Lacking:
        ours = "not in this release"
    except Exception:
        print(f"{job.name} has failed:\n{traceback.format_exc()}", file=sys.stderr)
        ours = "failed"
    signal.alarm(0)

    amount = f"{count:,}" if job.feature.effect is Effect.LOCKS else f"{count:,} × {job.input.size:,} B"
    guarantees = job.feature.guarantees if rival in job.contestants else ""
    cells = [job.name, amount, ours, *beside(times, rival), str(job.goal or ""), *beside(times, "etcd"), guarantees]
    print("|", " | ".join(cells), "|", flush=True)
    return ours == "failed"


def parse_options() -> tuple[argparse.Namespace, list[Job]]:
    parser = argparse.ArgumentParser("benches/jobs", description=__doc__, formatter_class=argparse.RawTextHelpFormatter)
    add = parser.add_argument
    add("programs", type=Path, help="the folder with seed and peer")
    add("jobs", nargs="*", default=["*"], metavar="JOB", help="names or patterns, as 'shell.*'; all")
    add("--goals", action="store_true", help="only the jobs that have a goal")
    add("--python-client", type=Path, default=Path(__file__).parents[2] / "contrib/python", metavar="FOLDER")
    add("--rust-program", type=Path, metavar="FILE", help="the build of tools/jobs.rs, for client.* and library.*")
    add("--rounds", type=int, default=3, help="turns of each system in each job; 3")
    add("--scale", type=float, default=1, help="a factor for the number of keys, messages and calls, up to 1; 1")
    add("--number", type=int, default=random.randrange(10**6), help="draws the inputs of an earlier run again")
    options = parser.parse_intermixed_args()

    if options.rounds < 1 or not 0 < options.scale <= 1:
        parser.error("--rounds has to be at least 1, and --scale above 0 and at most 1")
    if not (options.python_client / "rumormill").is_dir():
        parser.error(f"{options.python_client} has no folder rumormill (--python-client)")
    programs = [*TOOLS, *(options.programs.resolve() / name for name in ["seed", "peer"])]
    if missing := [str(program) for program in programs if not shutil.which(program)]:
        parser.error(f"these programs are missing: {', '.join(missing)}")

    jobs = {job.name: job for job in all_jobs() if job.goal or not options.goals}
    for pattern in options.jobs:
        if not fnmatch.filter(jobs, pattern):
            parser.error(f"no job matches {pattern}; the jobs are {' '.join(jobs)}")
    return options, [job for name, job in jobs.items() if any(fnmatch.fnmatch(name, one) for one in options.jobs)]


def time_out(*_: object) -> None:
    raise RuntimeError(f"a round has taken more than {ROUND_LIMIT} s")


def main() -> None:
    options, jobs = parse_options()
    sys.path.insert(0, str(options.python_client.resolve()))
    signal.signal(signal.SIGALRM, time_out)
    # This lets the block remove its folder.
    signal.signal(signal.SIGTERM, lambda *_: sys.exit("the benchmark was stopped"))

    parser = "hiredis" if importlib.util.find_spec("hiredis") else "no hiredis, as pip installs it by default"
    print(f"--number {options.number} --rounds {options.rounds}; redis-py {redis.__version__} with {parser}")
    if not options.rust_program and (left_out := [job for job in jobs if job.name.split(".")[0] in RUST]):
        print(f"\n**{len(left_out)} jobs of `client` and `library` are left out: they need --rust-program.**")
        jobs = [job for job in jobs if job not in left_out]

    with Servers(options.programs, options.rust_program) as servers:
        servers.start()
        print(LEGEND, flush=True)
        failed = [job.name for job in jobs if print_row(servers, job, options)]
    if failed:
        sys.exit(f"failed: {' '.join(failed)}")


if __name__ == "__main__":
    main()
