-- Moves the rows of a space to the groups that own their keys. Stop all proxies and other writers first.
--
--   TOKENS_PASSWORD=... [TOKENS_USER=app] tarantool move-rows.lua SPACE WEIGHT=LEADER_ADDRESS...
--
-- List the groups in the order of the new shards.toml. Give weight 0 to a group that is being emptied. The user must be
-- allowed to read and write the space, and to execute box.info.
--
-- A row is deleted only after its owner has returned an identical copy. To resume after a crash, rerun the command.
-- Rows and keys stay in tuples, because Lua values would turn binary data into strings, and 1.0 into 1.

local bit = require('bit')
local fiber = require('fiber')
local msgpack = require('msgpack')
local net_box = require('net.box')

local USAGE = 'usage: tarantool move-rows.lua SPACE WEIGHT=LEADER_ADDRESS...'
local SLOT_COUNT = 16384
local WEIGHT_MAX = 1000000
local BATCH_ROWS = 256
local TIMEOUT_SECONDS = 30

local function check(condition, message, ...)
    if not condition then
        error(message:format(...), 0)
    end
end

-- CRC-32/ISO-HDLC, as in zlib. Tarantool's digest.crc32 uses another polynomial.
local function crc32(text)
    local crc = bit.bnot(0)
    for i = 1, #text do
        crc = bit.bxor(crc, text:byte(i))
        for _ = 1, 8 do
            crc = bit.bxor(bit.rshift(crc, 1), bit.band(0xedb88320, -bit.band(crc, 1)))
        end
    end
    return bit.bnot(crc)
end

-- The first field, as a tuple.
local function key_of(row)
    return #row == 1 and row or box.tuple.new(row):transform(2, #row - 1)
end

-- The bytes that the proxy hashes.
local function text_of(key)
    if type(key) == 'string' then
        return key
    end
    local marker = msgpack.encode(key):byte()
    -- Tarantool 3 decodes binary data as a varbinary object, and earlier versions as a string.
    local is_binary = marker >= 0xc4 and marker <= 0xc6
    if is_binary then
        return tostring(key)
    end
    local is_integer = marker <= 0x7f or marker >= 0xe0 or (marker >= 0xcc and marker <= 0xd3)
    check(is_integer, 'the key is not a string, binary data or an integer')
    -- tostring rounds large numbers, and appends LL or ULL to 64-bit integers.
    return type(key) == 'number' and ('%.0f'):format(key) or tostring(key):match('^-?%d+')
end

local function slot_of(key)
    local text = text_of(key)
    local hash_tag = text:match('^[^{]*{([^}]+)}')
    return bit.band(crc32(hash_tag or text), SLOT_COUNT - 1)
end

-- Returns each slot's group. As in Pontoon, groups get consecutive ranges by the largest remainder method, and ties go
-- to the earlier group.
local function assign_slots(groups)
    local total_weight = 0
    for _, group in ipairs(groups) do
        total_weight = total_weight + group.weight
    end
    check(total_weight > 0, 'at least one group needs a weight above 0')

    local counts = {}
    local ranking = {}
    local unassigned = SLOT_COUNT
    for i, group in ipairs(groups) do
        counts[i] = math.floor(SLOT_COUNT * group.weight / total_weight)
        ranking[i] = {index = i, remainder = SLOT_COUNT * group.weight % total_weight}
        unassigned = unassigned - counts[i]
    end
    table.sort(ranking, function(a, b)
        return a.remainder > b.remainder or (a.remainder == b.remainder and a.index < b.index)
    end)
    for rank = 1, unassigned do
        local i = ranking[rank].index
        counts[i] = counts[i] + 1
    end

    local owners = {}
    local first = 0
    for i, group in ipairs(groups) do
        for slot = first, first + counts[i] - 1 do
            owners[slot] = group
        end
        first = first + counts[i]
    end
    return owners
end

local function open_group(argument, space_name)
    local weight, address = argument:match('^(%d+)=(.+)$')
    check(weight, USAGE)
    check(tonumber(weight) <= WEIGHT_MAX, '%s: a weight is at most %d', argument, WEIGHT_MAX)
    local connection = net_box.connect(address, {
        user = os.getenv('TOKENS_USER') or 'app',
        password = os.getenv('TOKENS_PASSWORD'),
        connect_timeout = TIMEOUT_SECONDS,
    })
    check(connection:is_connected(), 'cannot log in to %s: %s', address, connection.error)
    local info = connection:call('box.info', {}, {timeout = TIMEOUT_SECONDS})
    check(info.status == 'running' and not info.ro, "%s is not writable: name its group's leader", address)
    local space = connection.space[space_name]
    check(space, '%s has no space %s that this user can access', address, space_name)
    -- The scan resumes after a deleted key, which needs an ordered index.
    local primary = space.index[0]
    check(primary and primary.type == 'TREE' and #primary.parts == 1 and primary.parts[1].fieldno == 1,
        '%s: the primary index of %s must be a TREE on the first field alone', address, space_name)
    -- Tarantool 3 renames `cluster` to `replicaset`.
    local uuid = (info.replicaset or info.cluster).uuid
    return {weight = tonumber(weight), address = address, space = space, uuid = uuid}
end

-- Returns whether the row had to move.
local function move_row(row, source, owners)
    local owner = owners[slot_of(row[1])]
    if owner == source then
        return false
    end
    local key = key_of(row)
    local options = {timeout = TIMEOUT_SECONDS}
    local bytes = msgpack.encode(row)
    local existing = owner.space:get(key, options)
    check(existing == nil or msgpack.encode(existing) == bytes,
        '%s has a different row with this key: delete the wrong one, and rerun', owner.address)
    -- Write even if an interrupted run left a copy, because a read can see a row before it is committed.
    local copy = owner.space:replace(row, options)
    check(msgpack.encode(copy) == bytes, '%s changed the copy: check the triggers of the space', owner.address)
    source.space:delete(key, options)
    return true
end

local function move_rows(source, owners)
    local moved = 0
    local last_key = {}
    while true do
        local rows = source.space:select(last_key, {iterator = 'GT', limit = BATCH_ROWS, timeout = TIMEOUT_SECONDS})
        if #rows == 0 then
            return moved
        end
        -- Concurrent moves share their round trips and disk syncs.
        local workers = {}
        for i, row in ipairs(rows) do
            workers[i] = fiber.new(move_row, row, source, owners)
            workers[i]:set_joinable(true)
        end
        for i, worker in ipairs(workers) do
            local ok, result = worker:join()
            check(ok, 'cannot move key %s from %s: %s', rows[i][1], source.address, result)
            moved = moved + (result and 1 or 0)
        end
        last_key = key_of(rows[#rows])
    end
end

local function main()
    check(#arg >= 2, USAGE)
    check(os.getenv('TOKENS_PASSWORD'), "set TOKENS_PASSWORD to the user's password")
    local groups = {}
    local addresses = {}
    for i = 2, #arg do
        local group = open_group(arg[i], arg[1])
        -- Within one replica set, a row would count as its own copy, and be deleted.
        check(not addresses[group.uuid], '%s and %s belong to the same replica set: name each group once',
            addresses[group.uuid], group.address)
        addresses[group.uuid] = group.address
        table.insert(groups, group)
    end
    local owners = assign_slots(groups)
    for _, group in ipairs(groups) do
        print(('moved %d rows from %s'):format(move_rows(group, owners), group.address))
    end
end

local ok, failure = pcall(main)
if not ok then
    io.stderr:write(tostring(failure), '\n')
end
os.exit(ok and 0 or 1)
