"""Commands of every data type, with an emphasis on results that could depend on the CPU: floats, hashes and byte order."""

import json
import random
import struct

from harness import Command

MATH_SCRIPT = """
local x = tonumber(ARGV[1])
local size = math.abs(x)
local results = {
  math.sin(x), math.cos(x), math.tan(x), math.atan(x), math.atan2(x, 3), math.asin(1 / (1 + size)), math.tanh(x),
  math.exp(x / 100), math.log(size), math.log10(size), math.sqrt(size), math.pow(size, 1.7), size ^ -0.3,
  math.fmod(x, 0.7), x % 0.3, x * 1.1 + 0.3, math.floor(x * 1e9),
}
for _, result in ipairs(results) do
  redis.call('RPUSH', KEYS[1], result, tostring(result), string.format('%.17g %e %.3f', result, result, result))
end
local document = cjson.encode({results = results, input = cjson.decode(ARGV[2])})
redis.call('RPUSH', KEYS[1], document, cmsgpack.pack(results), struct.pack('<d>d', x, x), redis.sha1hex(document))
"""
# In C, x86-64 and ARM differ in the sign of a NaN, in conversions that overflow, and in the sign of `char`.
EDGE_SCRIPT = r"""
local zero = tonumber(ARGV[1])
for _, x in ipairs({zero / zero, -(zero / zero), math.sqrt(zero - 1), 1 / zero, -1 / zero, -zero, 2^63, -2^64, 5e-324}) do
  redis.call('RPUSH', KEYS[1], tostring(x), struct.pack('<d', x), cmsgpack.pack(x))
  for _, pattern in ipairs({'%d', '%x', '%g'}) do
    redis.call('RPUSH', KEYS[1], tostring(select(2, pcall(string.format, pattern, x))))
  end
  redis.call('RPUSH', KEYS[1], tostring(select(2, pcall(bit.tobit, x))))
end
redis.call('RPUSH', KEYS[1], string.byte('\200'), string.upper('\228a'), tostring('\200' < 'a'))
"""
# The order of `pairs` and the random numbers must be the same on all replicas.
ORDER_SCRIPT = """
local items = {}
for i = 1, 20 do
  items['field' .. i] = math.random(1000000)
  items[i + 0.5] = math.random()
end
for key, value in pairs(items) do redis.call('RPUSH', KEYS[1], key, value) end
"""
GEO_SCRIPT = """
for i = 1, 9 do redis.call('RPUSH', KEYS[2], redis.call('GEODIST', KEYS[1], 'place0', 'place' .. i, 'km')) end
redis.call('RPUSH', KEYS[2], cjson.encode(redis.call('GEOPOS', KEYS[1], 'place1', 'place2')))
local found = redis.call('GEOSEARCH', KEYS[1], 'FROMLONLAT', 10, 50, 'BYBOX', 900, 700, 'km', 'ASC', 'WITHDIST', 'WITHCOORD')
redis.call('RPUSH', KEYS[2], cjson.encode(found))
"""
LIBRARY = """#!lua name=machines
redis.register_function('store_sine', function(keys, args) return redis.call('SET', keys[1], math.sin(args[1])) end)
"""
HOUR_MS = 3_600_000

SETUP: list[Command] = [("FUNCTION", "LOAD", LIBRARY)]


def writes(tag: str, seed: int) -> list[Command]:
    """Commands that all succeed on new keys with this hash tag. One seed gives the same values under any tag."""
    draw = random.Random(seed)
    floats = [draw.uniform(-1, 1) * 10 ** draw.randrange(-6, 4) for _ in range(10)]
    # Enough to leave the compact encodings.
    members = [f"member{draw.getrandbits(40)}" for _ in range(600)]

    def key(name: str) -> str:
        return f"{{{tag}}}{name}"

    commands: list[Command] = [
        ("SET", key("binary"), draw.randbytes(100_000), "PX", HOUR_MS),
        ("SET", key("expiring"), "soon", "PX", 50),
        ("MSET", key("text"), "abc", key("integer"), -(1 << 62)),
        ("APPEND", key("text"), b"\xff\x80"),
        ("SETRANGE", key("text"), 20, "end"),
        ("INCRBY", key("integer"), 1 << 61),
        ("SETBIT", key("bits"), 70_001, 1),
        ("BITFIELD", key("bits"), "SET", "i13", 5, -77, "OVERFLOW", "WRAP", "INCRBY", "i64", 99, (1 << 63) - 1),
        ("BITOP", "XOR", key("mixed-bits"), key("bits"), key("binary")),
        ("RPUSH", key("list"), *members),
        ("LINSERT", key("list"), "BEFORE", members[9], "inserted"),
        ("LMOVE", key("list"), key("other-list"), "LEFT", "RIGHT"),
        ("LTRIM", key("list"), 3, -4),
        ("RPUSH", key("numbers"), *floats),
        ("SORT", key("numbers"), "STORE", key("sorted")),
        ("SADD", key("set"), *members),
        ("SADD", key("integers"), *(draw.getrandbits(63) for _ in range(20))),
        ("SPOP", key("set"), 50),
        ("SUNIONSTORE", key("union"), key("set"), key("integers")),
        ("ZADD", key("zset"), *(word for member in members for word in (draw.gauss(0, 1e6), member))),
        ("ZUNIONSTORE", key("weighted"), 2, key("zset"), key("zset"), "WEIGHTS", 0.1, 1e-7),
        ("ZPOPMIN", key("zset"), 5),
        ("HSET", key("hash"), *members),
        ("HPEXPIRE", key("hash"), HOUR_MS, "FIELDS", 1, members[0]),
        ("HPEXPIRE", key("hash"), 50, "FIELDS", 1, members[2]),
        ("HSETEX", key("hash"), "PX", HOUR_MS, "FIELDS", 1, "session", "value"),
        ("PFADD", key("sparse"), *members[:30]),
        ("PFADD", key("dense"), *range(5000)),
        ("PFMERGE", key("merged"), key("sparse"), key("dense")),
        ("PFCOUNT", key("merged")),
        ("JSON.SET", key("json"), "$", json.dumps({"sum": 0.1, "product": 1.5, "power": 1.7, "all": floats, "text": "é"})),
        ("JSON.NUMPOWBY", key("json"), "$.power", 2.3),
        ("JSON.ARRAPPEND", key("json"), "$.all", "1e300", "-0.0", "9007199254740993"),
        ("JSON.MERGE", key("json"), "$", '{"text":null,"nested":{"flag":true}}'),
        ("BF.RESERVE", key("bloom"), 0.0013, 100),
        ("BF.MADD", key("bloom"), *members),
        ("XGROUP", "CREATE", key("stream"), "readers", 0, "MKSTREAM"),
        ("XADD", key("stream"), "1-1", "first", "entry"),
        ("TASK.PUT", key("tasks"), "later", "DELAY", HOUR_MS),
        ("GROUP.SET", key("group"), "SHARES", 16),
        ("GROUP.JOIN", key("group"), "light", HOUR_MS),
        ("GROUP.JOIN", key("group"), "heavy", HOUR_MS, "WEIGHT", 3),
        (
            *("FT.CREATE", tag, "ON", "HASH", "PREFIX", 1, key("page"), "SCHEMA", "title", "TEXT", "price", "NUMERIC"),
            *("vector", "VECTOR", "HNSW", 6, "TYPE", "FLOAT32", "DIM", 4, "DISTANCE_METRIC", "COSINE"),
        ),
    ]
    for index, number in enumerate(floats):
        vector = struct.pack("<4f", *(draw.random() for _ in range(4)))
        commands += [
            ("INCRBYFLOAT", key("float"), number),
            ("HINCRBYFLOAT", key("hash"), "float", number),
            ("ZINCRBY", key("zset"), number, "float"),
            ("JSON.NUMINCRBY", key("json"), "$.sum", number),
            ("JSON.NUMMULTBY", key("json"), "$.product", number),
            ("GEOADD", key("geo"), draw.uniform(5, 15), draw.uniform(45, 55), f"place{index}"),
            ("XADD", key("stream"), "*", "number", number),
            ("TASK.PUT", key("tasks"), number, "PRI", index),
            ("HSET", key(f"page{index}"), "title", f"running shoes {index}", "price", number, "vector", vector),
            ("EVAL", MATH_SCRIPT, 1, key("math"), number, json.dumps(floats)),
        ]
    circle = ("FROMLONLAT", 10, 50, "BYRADIUS", 900, "km")
    return [
        *commands,
        ("XREADGROUP", "GROUP", "readers", "alice", "COUNT", 5, "STREAMS", key("stream"), ">"),
        ("XACK", key("stream"), "readers", "1-1"),
        ("XAUTOCLAIM", key("stream"), "readers", "bob", 0, 0, "COUNT", 2),
        ("TASK.TAKE", key("tasks"), "COUNT", 3, "LEASE", HOUR_MS),
        ("GEOSEARCHSTORE", key("distances"), key("geo"), *circle, "STOREDIST"),
        ("EVAL", GEO_SCRIPT, 2, key("geo"), key("geo-results")),
        ("EVAL", EDGE_SCRIPT, 1, key("edges"), 0),
        ("EVAL", ORDER_SCRIPT, 1, key("order")),
        ("FCALL", "store_sine", 1, key("sine"), 1e22),
        ("COPY", key("zset"), key("copy")),
        ("MULTI",),
        ("RENAME", key("copy"), key("renamed")),
        ("INCRBYFLOAT", key("float"), "1e-17"),
        ("EXEC",),
        # Without a common hash tag, so that it spans shards.
        ("MSET", *(word for index in range(8) for word in (f"{tag}:{index}", index))),
    ]


def reads(tag: str) -> list[Command]:
    """Commands whose replies depend only on the seed of `writes`."""
    prefix = f"{{{tag}}}"
    return [
        *(("GET", prefix + name) for name in ["float", "sine", "mixed-bits"]),
        *(("LRANGE", prefix + name, 0, -1) for name in ["math", "edges", "geo-results", "sorted"]),
        *(("ZRANGE", prefix + name, 0, -1, "WITHSCORES") for name in ["zset", "weighted", "distances"]),
        ("HGET", prefix + "hash", "float"),
        ("JSON.GET", prefix + "json"),
        ("PFCOUNT", prefix + "sparse", prefix + "dense"),
        ("BF.INFO", prefix + "bloom"),
        ("GEODIST", prefix + "geo", "place1", "place2"),
    ]
