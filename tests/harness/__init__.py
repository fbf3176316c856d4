"""The RESP client and the cluster that the Python tests and benchmarks share.

It needs only the standard library, and must work with Debian 12's Python 3.11, which the guests of `vm-lab` run.

An entry script puts `tests/` on its path, before it imports the package or any module that does:

    sys.path.append(str(Path(__file__).resolve().parents[2] / "tests"))

    from harness import Cluster, find_pontoon, table

    with Cluster(find_pontoon()) as cluster:
        cluster.bootstrap(3, [table("placement", shards=4, replicas=3)])
        with cluster.start_proxy("--workers", "1").connect() as client:
            client.call("SET", "key", 1)
"""

from .cluster import Cluster, shard, table
from .processes import ProcessError, Processes, Server, address, free_port, wait_until
from .programs import (
    ROOT,
    TARGET,
    find_optimized_pontoon,
    find_pontoon,
    find_program,
    version,
)
from .resp import HOST, PING, Client, Command, ErrorReply, batches, encode

__all__ = [
    "HOST",
    "PING",
    "ROOT",
    "TARGET",
    "Client",
    "Cluster",
    "Command",
    "ErrorReply",
    "ProcessError",
    "Processes",
    "Server",
    "address",
    "batches",
    "encode",
    "find_optimized_pontoon",
    "find_pontoon",
    "find_program",
    "free_port",
    "shard",
    "table",
    "version",
    "wait_until",
]
