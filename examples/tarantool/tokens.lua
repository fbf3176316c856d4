-- A token service with a refresh queue. Start each server of a replica set in its own data directory:
--
--   TOKENS_PASSWORD=... tarantool tokens.lua ADDRESS leader|replica [PEER_ADDRESS...]
--
-- From Tarantool 2.10, the servers elect their leader, and `leader` only names the one that creates the replica set.
-- With an older version, or with TOKENS_ELECTIONS=off, the roles are fixed and replication is asynchronous.
--
-- The service knows nothing about shards. The proxy routes each call by its first argument.

local fiber = require('fiber')
local fio = require('fio')
local log = require('log')
local msgpack = require('msgpack')
local net_box = require('net.box')

local USER = 'app'
local JOIN_TIMEOUT_SECONDS = 60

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

local queue_changed = fiber.cond()

-- Stores a token that is due for a refresh in `seconds`, or never if that is omitted.
function put(key, token, seconds)
    assert(token ~= nil, 'the token is missing')
    local deadline = seconds == nil and math.huge or fiber.time() + seconds
    box.space.tokens:replace({key, token, deadline})
    queue_changed:broadcast()
end

function revoke(key)
    box.space.tokens:delete({key})
end

function get(key)
    local row = box.space.tokens:get({key})
    return row and row.token
end

-- shards.toml routes this name to a replica, so its result may be stale.
peek = get

-- The queue is the index on the deadlines: each token that is due is a job.

-- The session ID and the row of each taken job. Keys are encoded, because Lua compares 64-bit table keys by identity.
local taken = {}

local function first_free_row()
    for _, row in box.space.tokens.index.deadline:pairs() do
        if not taken[msgpack.encode(row.key)] then
            return row
        end
    end
end

-- Reserves the most overdue token for this session. Returns the key and the token, or box.NULL after `seconds`.
function take(seconds)
    local wait_end = fiber.clock() + seconds
    local session = box.session.storage
    -- A waiting call outlives its connection. Nothing would release a job that it took after on_disconnect.
    while not session.is_closed and not box.info.ro do
        local row = first_free_row()
        local due_in = row and row.deadline - fiber.time() or math.huge
        if due_in <= 0 then
            taken[msgpack.encode(row.key)] = {session = box.session.id(), row = row}
            return row.key, row.token
        end
        local remaining = wait_end - fiber.clock()
        if remaining <= 0 then
            break
        end
        queue_changed:wait(math.min(remaining, due_in))
    end
    return box.NULL
end

local function put_if_unchanged(row, token, seconds)
    local current = box.space.tokens:get({row.key})
    if msgpack.encode(current) ~= msgpack.encode(row) then
        return false
    end
    put(row.key, token, seconds)
    return true
end

-- Finishes a job by storing the new token, as `put` does. Returns false if the token was replaced or revoked since
-- `take`, or if this session does not hold the job, for example after a failover.
function ack(key, token, seconds)
    local id = msgpack.encode(key)
    local job = taken[id]
    if not job or job.session ~= box.session.id() then
        return false
    end
    -- Hold the job until the commit, even after a disconnect: with MVCC, `take` still sees the old deadline.
    job.session = nil
    local ok, result = pcall(box.atomic, put_if_unchanged, job.row, token, seconds)
    if taken[id] == job then
        taken[id] = nil
    end
    queue_changed:broadcast()
    if not ok then
        error(result, 0)
    end
    return result
end

box.session.on_disconnect(function()
    box.session.storage.is_closed = true
    for id, job in pairs(taken) do
        if job.session == box.session.id() then
            taken[id] = nil
        end
    end
    queue_changed:broadcast()
end)

-- A demoted leader keeps its sessions, but their `ack` goes to its successor. If this server kept their jobs, those
-- would be stuck when it leads again.
local function release_jobs_on_demotion()
    while true do
        box.ctl.wait_rw()
        box.ctl.wait_ro()
        taken = {}
        queue_changed:broadcast()
    end
end

-- Startup

local major, minor = _TARANTOOL:match('^(%d+)%.(%d+)')
local has_elections = (tonumber(major) > 2 or tonumber(minor) >= 10) and os.getenv('TOKENS_ELECTIONS') ~= 'off'

local function create_schema()
    local function grant(rights, kind, name)
        box.schema.user.grant(USER, rights, kind, name, {if_not_exists = true})
    end
    box.schema.user.create(USER, {password = password, if_not_exists = true})
    grant('execute', 'role', 'replication')
    local tokens = box.schema.space.create('tokens', {
        format = {{'key', 'scalar'}, {'token', 'any'}, {'deadline', 'number'}},
        is_sync = has_elections or nil,
        if_not_exists = true,
    })
    tokens:create_index('primary', {parts = {'key'}, if_not_exists = true})
    tokens:create_index('deadline', {parts = {'deadline'}, unique = false, if_not_exists = true})
    -- Procedures run with their caller's rights. move-rows.lua needs the same ones.
    grant('read,write', 'space', 'tokens')
    -- The proxy calls box.info to find the leader.
    for _, name in ipairs({'put', 'get', 'peek', 'revoke', 'take', 'ack', 'box.info'}) do
        box.schema.func.create(name, {if_not_exists = true})
        grant('execute', 'function', name)
    end
end

-- Returns the box.info of each peer that answers.
local function probe_peers()
    local infos = {}
    for _, peer in ipairs(peers) do
        local connection = net_box.connect(peer, {wait_connected = false})
        local ok, info = pcall(connection.call, connection, 'box.info', {}, {timeout = 1})
        connection:close()
        infos[peer] = ok and info or nil
    end
    return infos
end

-- Returns the leader that a server without data joins, or nil if this server creates the replica set. Tarantool exits
-- if a new replica finds no writable peer, so waiting for one lets the servers start in any order.
local function leader_to_join()
    local deadline = fiber.clock() + JOIN_TIMEOUT_SECONDS
    local set_exists = false
    log.info('looking for the leader')
    while fiber.clock() < deadline do
        for peer, info in pairs(probe_peers()) do
            if not info.ro then
                return peer
            end
            set_exists = true
        end
        -- A `leader` that has lost its disk must not create a second replica set.
        if role == 'leader' and not set_exists then
            return nil
        end
        fiber.sleep(0.1)
    end
    fail('found no leader: check the peer addresses and TOKENS_PASSWORD')
end

-- A new server's WAL starts after its registration. A peer that subscribes before it has that row finds a gap.
local function wait_until_peers_know_this_server()
    local deadline = fiber.clock() + JOIN_TIMEOUT_SECONDS
    while fiber.clock() < deadline do
        local is_known = true
        for _, info in pairs(probe_peers()) do
            is_known = is_known and info.replication[box.info.id] ~= nil
        end
        if is_known then
            return
        end
        fiber.sleep(0.1)
    end
    log.warn('a peer does not know this server yet: check its box.info.replication')
end

local options = {replication_connect_quorum = 0, replication_timeout = 0.4, wal_mode = 'fsync', feedback_enabled = false}
if #fio.glob('*.snap') == 0 then
    options.replication = leader_to_join()
end
if has_elections then
    -- A candidate must not be `read_only`: it could still win, and then no server would be writable.
    options.election_mode = 'candidate'
    options.election_timeout = 1
    -- Hides a write from readers until a quorum has it.
    options.memtx_use_mvcc_engine = true
else
    options.read_only = role == 'replica' or options.replication ~= nil
end
box.cfg(options)
if options.replication then
    wait_until_peers_know_this_server()
elseif role == 'leader' and box.space._cluster:len() == 1 then
    box.ctl.wait_rw()
    create_schema()
end
fiber.create(release_jobs_on_demotion)
-- Every server follows all others, so that any of them can lead. Absent peers connect later.
box.cfg({replication_connect_timeout = 0.1})
box.cfg({replication = peers})
-- Listen last, so that no call arrives before its procedure and spaces exist.
box.cfg({listen = address})
