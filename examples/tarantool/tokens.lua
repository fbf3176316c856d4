-- A token service with a job queue. Start each server of a replica set in its own data directory:
--
--   TOKENS_PASSWORD=... tarantool tokens.lua ADDRESS leader|replica [PEER_ADDRESS...]
--
-- The service knows nothing about shards. The proxy routes each call by its first argument.

local fiber = require('fiber')
local fio = require('fio')
local log = require('log')
local msgpack = require('msgpack')
local net_box = require('net.box')

local USER = 'app'

local function fail(message)
    io.stderr:write(message, '\n')
    os.exit(2)
end

local address, role = unpack(arg)
if role ~= 'leader' and role ~= 'replica' then
    fail('usage: tarantool tokens.lua ADDRESS leader|replica [PEER_ADDRESS...]')
end
-- The password is part of the replication URIs, which restrict its characters.
local password = os.getenv('TOKENS_PASSWORD') or ''
if not password:match('^[%w._~-]+$') then
    fail('set TOKENS_PASSWORD to a password of letters, digits and the characters . _ ~ -')
end
local peers = {}
for i = 3, #arg do
    if arg[i] ~= address then
        table.insert(peers, ('%s:%s@%s'):format(USER, password, arg[i]))
    end
end
if role == 'replica' and #peers == 0 then
    fail("a replica needs its leader's address as a PEER_ADDRESS")
end

-- Tokens

function put(key, value)
    box.space.tokens:replace({key, value})
end

function get(key)
    local row = box.space.tokens:get({key})
    return row and row[2]
end

-- shards.toml routes this name to a replica, so its result may be stale.
peek = get

-- Jobs

-- The session ID for each taken job. Keys are encoded, because a Lua table compares 64-bit integers by identity.
local holders = {}
local queue_changed = fiber.cond()

function enqueue(key)
    box.space.jobs:replace({key})
    queue_changed:broadcast()
end

-- Reserves a job for this session and returns its key, or box.NULL if there is none within `seconds`.
function take(seconds)
    local deadline = fiber.clock() + seconds
    local session = box.session.storage
    -- A waiting call outlives its connection. Nothing would release a job that it took after on_disconnect.
    while not session.is_closed do
        for _, job in box.space.jobs:pairs() do
            local id = msgpack.encode(job[1])
            if not holders[id] then
                holders[id] = box.session.id()
                return job[1]
            end
        end
        local remaining = deadline - fiber.clock()
        if remaining <= 0 then
            break
        end
        queue_changed:wait(remaining)
    end
    return box.NULL
end

-- Deletes a finished job. Returns false if this session does not hold it, for example after a failover.
function ack(key)
    local id = msgpack.encode(key)
    if holders[id] ~= box.session.id() then
        return false
    end
    holders[id] = nil
    box.space.jobs:delete({key})
    return true
end

box.session.on_disconnect(function()
    box.session.storage.is_closed = true
    for id, holder in pairs(holders) do
        if holder == box.session.id() then
            holders[id] = nil
        end
    end
    queue_changed:broadcast()
end)

-- Startup

local function create_schema()
    local function grant(rights, kind, name)
        box.schema.user.grant(USER, rights, kind, name, {if_not_exists = true})
    end
    box.schema.user.create(USER, {password = password, if_not_exists = true})
    grant('execute', 'role', 'replication')
    -- Procedures run with their caller's rights. move-rows.lua needs the same ones.
    for _, name in ipairs({'tokens', 'jobs'}) do
        local space = box.schema.space.create(name, {if_not_exists = true})
        space:create_index('primary', {parts = {1, 'scalar'}, if_not_exists = true})
        grant('read,write', 'space', name)
    end
    -- The proxy calls box.info to find the leader.
    for _, name in ipairs({'put', 'get', 'peek', 'enqueue', 'take', 'ack', 'box.info'}) do
        box.schema.func.create(name, {if_not_exists = true})
        grant('execute', 'function', name)
    end
end

-- Tarantool exits if a new replica finds no writable peer. Waiting for one lets the servers start in any order.
local function wait_for_leader()
    local deadline = fiber.clock() + 60
    log.info('waiting for the leader')
    while fiber.clock() < deadline do
        for _, peer in ipairs(peers) do
            local connection = net_box.connect(peer, {wait_connected = false})
            local ok, info = pcall(connection.call, connection, 'box.info', {}, {timeout = 1})
            connection:close()
            if ok and not info.ro then
                return peer
            end
        end
        fiber.sleep(0.1)
    end
    fail('found no leader: check the peer addresses and TOKENS_PASSWORD')
end

local is_new_replica = role == 'replica' and #fio.glob('*.snap') == 0
box.cfg({
    read_only = role == 'replica',
    replication = is_new_replica and wait_for_leader() or nil,
    replication_connect_quorum = 0,
    wal_mode = 'fsync',
    feedback_enabled = false,
})
if role == 'leader' then
    create_schema()
end
-- Every server follows all others, so that `read_only` alone changes the leader. Absent peers connect later.
box.cfg({replication_connect_timeout = 0.1})
box.cfg({replication = peers})
-- Listen last, so that no call arrives before its procedure and spaces exist.
box.cfg({listen = address})
