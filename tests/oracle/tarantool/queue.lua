-- The example's queue, without a refresher. All keys have one hash tag, because each group has its own order.

local function take(connection)
    local key
    await(function()
        key = connection:call('take', {0.01})
        return key ~= nil
    end)
    return key
end

for name, seconds in pairs({a = -100, b = -300, c = -200, later = 3600}) do
    proxy:call('put', {'{q}' .. name, 'old', seconds})
end
local worker = connect(arg[1])
assert(take(worker) == '{q}b')
assert(take(proxy) == '{q}c')
assert(take(proxy) == '{q}a')
for _ = 1, 2 do
    assert(proxy:call('take', {0}) == nil, 'a job was taken twice, or before its deadline')
end

assert(proxy:call('ack', {'{q}b', 'new'}) == false, 'another session holds this job')
worker:close()
assert(take(proxy) == '{q}b')
assert(proxy:call('ack', {'{q}b', 'new'}) == true)
assert(proxy:call('get', {'{q}b'}) == 'new')

proxy:call('revoke', {'{q}a'})
assert(proxy:call('ack', {'{q}a', 'new'}) == false, 'a refresh restored a revoked token')
proxy:call('put', {'{q}c', 'newer'})
assert(proxy:call('ack', {'{q}c', 'new'}) == false, 'a refresh overwrote a newer token')
os.exit(0)
