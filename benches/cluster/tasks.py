#!/usr/bin/python3
"""What a task costs from its PUT to its ACK, with a durable SET, beanstalkd and rq beside it (Debian: beanstalkd, python3-rq).

    benches/cluster/tasks.py cost       three replicas of one shard; all systems take turns, round by round
    benches/cluster/tasks.py backlog    one node: the same with 10,000 tasks that wait, and with WAITING

    PONTOON=target/release/pontoon ROUNDS=5 TURN_SECONDS=1 CLIENTS=64 WAITING=10000000

Each client waits for one answer before it asks again. Time that passes includes that of the clients, which are one Python process.
Processor time is that of the server alone: of `pontoon dev` that is its proxy and all its nodes.
"""
import itertools, os, re, selectors, shutil, socket, statistics, subprocess, sys, tempfile, time
from pathlib import Path

sys.path.append(str(Path(__file__).resolve().parents[2] / "tests"))

from harness import HOST, Processes, Server, encode, find_optimized_pontoon

ROUNDS, CLIENTS = int(os.getenv("ROUNDS", 5)), int(os.getenv("CLIENTS", 64))
TURN_SECONDS, WAITING = float(os.getenv("TURN_SECONDS", 1)), int(os.getenv("WAITING", 10_000_000))
DATA = b"x" * 100
FEW = 10_000


# A client yields a request with the pattern of its answer and is sent the match. It yields None when a piece of work is done.


def sets():
    ok = re.compile(rb"\+OK\r\n")
    for number in itertools.count():
        yield encode((b"SET", b"key:%d" % (number % FEW), DATA)), ok
        yield None


def tasks(waiting=(b"BLOCK", b"0"), queue=b"jobs"):
    put = encode((b"TASK.PUT", queue, DATA)), re.compile(rb"\$\d+\r\n:\d+\r\n")
    row = rb"\*1\r\n\*6\r\n\$\d+\r\n\w+\r\n\$\d+\r\n(:\d+)\r\n:(\d+)\r\n\$100\r\nx+\r\n:1\r\n:\d+\r\n"
    take, done = (encode((b"TASK.TAKE", queue, *waiting)), re.compile(row)), re.compile(rb":1\r\n")
    while True:
        yield put
        task = yield take
        yield encode((b"TASK.ACK", queue, task[1], task[2])), done
        yield None


def beans():
    put = b"put 1024 0 60 100\r\n%s\r\n" % DATA, re.compile(rb"INSERTED \d+\r\n")
    reserve, done = (b"reserve\r\n", re.compile(rb"RESERVED (\d+) 100\r\nx+\r\n")), re.compile(rb"DELETED\r\n")
    while True:
        yield put
        job = yield reserve
        yield b"delete %s\r\n" % job[1], done
        yield None


def drive(port, client):
    """Lets clients work for a turn, and finish what they have begun. Returns how many pieces they did."""
    done, end = 0, time.monotonic() + TURN_SECONDS
    with selectors.DefaultSelector() as selector:
        for _ in range(CLIENTS):
            link, steps = socket.create_connection((HOST, port)), client()
            request, pattern = next(steps)
            link.sendall(request)
            selector.register(link, selectors.EVENT_READ, [steps, pattern, b""])
        while selector.get_map():
            events = selector.select(30)
            if not events:
                sys.exit(f"unexpected answers, or none: { {key.data[2] for key in selector.get_map().values()} }")
            for key, _ in events:
                link, state = key.fileobj, key.data
                state[2] += link.recv(4096) or sys.exit(f"the server has hung up after {state[2]}")
                if not (answer := state[1].fullmatch(state[2])):
                    continue
                if not (step := state[0].send(answer)):
                    done += 1
                    if time.monotonic() > end:
                        selector.unregister(link)
                        link.close()
                        continue
                    step = next(state[0])
                link.sendall(step[0])
                state[1:] = step[1], b""
    return done


def rq_jobs(port):
    """One producer, then one worker that does not fork."""
    import redis, rq

    connection = redis.Redis(port=port)
    queue, count = rq.Queue(connection=connection), max(1, int(100 * TURN_SECONDS))
    for _ in range(count):
        queue.enqueue("builtins.len", DATA, result_ttl=0)
    rq.SimpleWorker([queue], connection=connection).work(burst=True, logging_level="ERROR")
    assert queue.count == 0 and queue.failed_job_registry.count == 0
    return count


def start(processes, program, line):
    """Starts a server with a port and a directory of its own."""
    folder = tempfile.mkdtemp(dir=processes.directory)
    server = Server(processes, f"{Path(program).name}-{len(processes.servers) + 1}")
    server.start(program, *(word.format(port=server.port, folder=folder) for word in line.split()))
    server.wait_until_listening()
    return server


def start_resp(processes, program, line):
    server = start(processes, program, line)
    processes.wait_until(f"{server.name} accepts writes", lambda: server.call("SET", "key:0", DATA))
    return server


def turn(server, work):
    """Microseconds for a piece of work: those that pass, and those of the server's processor."""
    began, spent = time.monotonic(), server.cpu_seconds()
    count = work(server.port)
    return (time.monotonic() - began) * 1e6 / count, (server.cpu_seconds() - spent) * 1e6 / count


def pontoon(processes, replicas):
    line = f"dev --shards 1 --replicas {replicas} --listen 127.0.0.1:{{port}} --data {{folder}}"
    return start_resp(processes, find_optimized_pontoon(), line)


def clients(client):
    return lambda port: drive(port, client)


def compare(rows):
    """Prints a table. Ratios are to the first row of the same round."""
    rounds = [[turn(server, work) for _, server, work in rows] for _ in range(ROUNDS)]
    spread = lambda values, digits: "{1:.{0}f} ({2:.{0}f} to {3:.{0}f})".format(digits, statistics.median(values), min(values), max(values))
    print("| median (least to most) | a second | time, ratio | server's processor, microseconds | ratio |\n" + "| --- " * 5 + "|")
    for at, (name, *_) in enumerate(rows):
        ratios = [spread([turns[at][kind] / turns[0][kind] for turns in rounds], 2) for kind in (0, 1)]
        rate, cpu = spread([1e6 / turns[at][0] for turns in rounds], 0), spread([turns[at][1] for turns in rounds], 1)
        print(f"| {name} | {rate} | {ratios[0]} | {cpu} | {ratios[1]} |")


def cost(processes):
    cluster = pontoon(processes, 3)
    rows = [("`SET`", cluster, clients(sets)), ("`TASK.PUT`, `TAKE` with `BLOCK`, `ACK`", cluster, clients(tasks))]
    rows.append(("the same without `BLOCK`", cluster, clients(lambda: tasks(()))))
    if shutil.which("beanstalkd"):
        for name, flags in ("fsync at each write", "-b {folder} -f 0"), ("in memory only", ""):
            server = start(processes, "beanstalkd", "-l 127.0.0.1 -p {port} " + flags)
            rows.append((f"beanstalkd, {name}", server, clients(beans)))
    else:
        print("left out: beanstalkd is not installed")
    try:
        import rq
    except ImportError:
        print("left out: rq is not installed")
    else:
        line = "--bind 127.0.0.1 --port {port} --dir {folder} --appendonly yes --appendfsync always"
        server = start_resp(processes, "redis-server", line)
        rows.append((f"rq {rq.VERSION}, one worker, redis-server with fsync at each write", server, rq_jobs))
    compare(rows)


def backlog(processes):
    rows = []
    for count in FEW, WAITING:
        node, began = pontoon(processes, 1), time.monotonic()
        fill = f"redis-benchmark -p {node.port} -c 4 -P 500 -n {count} -q TASK.PUT jobs {DATA.decode()}"
        subprocess.run(fill.split(), check=True, stdout=subprocess.DEVNULL)
        waiting = node.call("TASK.READY", "jobs")
        resident_mib = node.memory_bytes("VmRSS") >> 20
        print(f"{waiting} tasks of {len(DATA)} bytes: put in {time.monotonic() - began:.1f} s, {resident_mib} MiB resident", flush=True)
        rows.append((f"{waiting} tasks wait", node, clients(tasks)))
    compare(rows)


with Processes() as processes:
    {"cost": cost, "backlog": backlog}.get(" ".join(sys.argv[1:]), lambda _: sys.exit(__doc__))(processes)
