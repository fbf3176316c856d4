-- Stores tokens that are due soon, waits until a refresher has replaced them, and revokes one.

local fiber = require('fiber')
local net_box = require('net.box')
local uuid = require('uuid')

local KEY_COUNT = 10
local REFRESH_SECONDS = 0.5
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

local tokens = {}
for i = 1, KEY_COUNT do
    local key = 'user:' .. i
    tokens[key] = uuid.str()
    call('put', key, tokens[key], REFRESH_SECONDS)
end

for key, token in pairs(tokens) do
    wait_until('a token was not refreshed: is refresher.lua running?', function()
        local current = call('get', key)
        assert(current ~= nil, 'a token is missing')
        return current ~= token
    end)
    wait_until('the replica did not catch up', function()
        return call('peek', key) == call('get', key)
    end)
end

call('revoke', 'user:1')
assert(call('get', 'user:1') == nil, 'a revoked token is still stored')

print(('stored %d tokens, saw each refreshed, and revoked one'):format(KEY_COUNT))
os.exit(0)
