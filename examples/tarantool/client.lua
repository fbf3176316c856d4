-- Calls each procedure of tokens.lua and checks the results. It acknowledges every job that it takes.

local fiber = require('fiber')
local net_box = require('net.box')
local uuid = require('uuid')

local KEY_COUNT = 10
local TIMEOUT_SECONDS = 10

local password = os.getenv('TOKENS_PASSWORD')
if #arg ~= 1 or not password then
    io.stderr:write('usage: TOKENS_PASSWORD=... tarantool client.lua PROXY_ADDRESS\n')
    os.exit(2)
end
local proxy = net_box.connect(arg[1], {user = 'app', password = password, connect_timeout = TIMEOUT_SECONDS})
assert(proxy:is_connected(), proxy.error)

local function call(procedure, ...)
    return proxy:call(procedure, {...}, {timeout = TIMEOUT_SECONDS})
end

local function wait_until(failure, condition)
    local deadline = fiber.clock() + TIMEOUT_SECONDS
    while not condition() do
        assert(fiber.clock() < deadline, failure)
        fiber.sleep(0.01)
    end
end

local pending = {}
for i = 1, KEY_COUNT do
    local key = 'user:' .. i
    local token = uuid.str()
    call('put', key, token)
    assert(call('get', key) == token, 'the leader returned another token')
    wait_until('the replica did not catch up', function()
        return call('peek', key) == token
    end)
    call('enqueue', key)
    pending[key] = true
end

-- Each `take` waits at one group, so an empty result says nothing about the others. Keep its timeout short.
wait_until('some jobs were not delivered', function()
    local key = call('take', 0.05)
    if key ~= nil then
        assert(call('ack', key) == true, 'this session no longer holds its job')
        assert(call('ack', key) == false, 'a job was acknowledged twice')
        pending[key] = nil
    end
    return next(pending) == nil
end)

print(('stored %d tokens and finished their jobs'):format(KEY_COUNT))
os.exit(0)
