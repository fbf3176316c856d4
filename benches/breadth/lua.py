"""The scripts of the Lua rows."""

from hashlib import sha1

SOURCES: list[str] = []


def script(source: str) -> str:
    """Registers a script for loading, and returns the start of the command that calls it."""
    SOURCES.append(source)
    return "EVALSHA " + sha1(source.encode()).hexdigest()


COUNTER = script("local n = redis.call('INCR', KEYS[1]) if n == 1 then redis.call('EXPIRE', KEYS[1], 600) end return n")
BUCKET = script(
    "local old, now = redis.call('HMGET', KEYS[1], 'left', 'at'), tonumber(ARGV[1]) / 7 "
    "local left = math.min(100, (tonumber(old[1]) or 100) + math.abs(now - (tonumber(old[2]) or now)) / 1000) "
    "redis.call('HSET', KEYS[1], 'left', left - 1, 'at', now) return redis.call('EXPIRE', KEYS[1], 600)"
)
ONE_ZADD = script("return redis.call('ZADD', KEYS[1], ARGV[1], ARGV[2])")
CALLS = script("for i = 0, 49 do redis.call('HGET', KEYS[1], 'field' .. i) end")
ARITHMETIC = script("local x = 0 for i = 1, 5000 do x = (x * 31 + i) % 1000003 end return x")
TABLES = script(
    "local t = {} for i = 1, 200 do t[i] = {id = i, rank = i * 7919 % 211} end "
    "table.sort(t, function(a, b) return a.rank < b.rank end) "
    "local n = 0 for _, v in ipairs(t) do n = n + v.id end return n"
)
TEXTS = script(
    "local t = {} for i = 1, 100 do t[#t + 1] = string.format('%s:%d', 'key', i) end "
    "local n = 0 for d in string.gmatch(table.concat(t, ','), '%a+:(%d+)') do n = n + tonumber(d) end return n"
)
CJSON = script("return #cjson.encode(cjson.decode(ARGV[1]))")
CMSGPACK = script(
    "local t = {} for i = 1, 20 do t[i] = {id = i, name = 'item', price = i + 0.25} end "
    "for i = 1, 3 do t = cmsgpack.unpack(cmsgpack.pack(t)) end return #t"
)
