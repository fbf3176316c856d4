-- tarantool server.lua ADDRESS [UPSTREAM_ADDRESS]
--
-- Serves `get` from its own space. With an upstream, it is the Lua router, and forwards through one net.box connection.

local net_box = require('net.box')

local KEY_COUNT = 1000
local VALUE_BYTES = 100

local address, upstream_address = unpack(arg)
box.cfg({wal_mode = 'none', log_level = 2, feedback_enabled = false})

if upstream_address then
    local upstream = net_box.connect(upstream_address, {user = 'bench', password = 'bench'})
    assert(upstream:is_connected(), upstream.error)
    function get(key)
        return upstream:call('get', {key})
    end
else
    local tokens = box.schema.space.create('tokens')
    tokens:create_index('primary', {parts = {1, 'string'}})
    for i = 1, KEY_COUNT do
        tokens:insert({'user:' .. i, ('x'):rep(VALUE_BYTES)})
    end
    function get(key)
        return tokens:get(key)[2]
    end
end

box.schema.user.create('bench', {password = 'bench'})
box.schema.user.grant('bench', 'read', 'space')
for _, name in ipairs({'get', 'box.info'}) do
    box.schema.func.create(name)
    box.schema.user.grant('bench', 'execute', 'function', name)
end
box.cfg({listen = address})
