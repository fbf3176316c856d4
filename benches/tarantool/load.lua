-- tarantool load.lua ADDRESS CONNECTIONS CALLS_IN_FLIGHT SECONDS
--
-- Prints `ready` after a warm-up, and then the measured calls and seconds. After each line, it waits for a line of
-- input, so that main.py can read CPU times that exclude logins and disconnects.

local clock = require('clock')
local fiber = require('fiber')
local net_box = require('net.box')

-- As in server.lua.
local KEY_COUNT = 1000
local VALUE_BYTES = 100

local WARM_UP_SECONDS = 0.25
local TIMEOUT_SECONDS = 20

local address = arg[1]
local connection_count = tonumber(arg[2])
local calls_in_flight = tonumber(arg[3])
local measured_seconds = tonumber(arg[4])

-- One timer for the whole run is cheaper than one for each call.
fiber.create(function()
    fiber.sleep(measured_seconds + TIMEOUT_SECONDS)
    io.stderr:write(address, ' does not reply\n')
    os.exit(1)
end)

local arguments = {}
for i = 1, KEY_COUNT do
    arguments[i] = {'user:' .. i}
end
local connections = {}
for i = 1, connection_count do
    connections[i] = net_box.connect(address, {user = 'bench', password = 'bench'})
    assert(connections[i]:is_connected(), connections[i].error)
end

local function run(seconds)
    local start = clock.monotonic()
    local calls = 0
    local function work(connection)
        repeat
            calls = calls + 1
            assert(#connection:call('get', arguments[calls % KEY_COUNT + 1]) == VALUE_BYTES)
        until clock.monotonic() >= start + seconds
    end
    local workers = {}
    for _, connection in ipairs(connections) do
        for _ = 1, calls_in_flight do
            local worker = fiber.new(work, connection)
            worker:set_joinable(true)
            table.insert(workers, worker)
        end
    end
    for _, worker in ipairs(workers) do
        local ok, failure = worker:join()
        assert(ok, tostring(failure))
    end
    return calls, clock.monotonic() - start
end

local function report(...)
    print(...)
    io.stdout:flush()
    io.read()
end

run(WARM_UP_SECONDS)
report('ready')
report(run(measured_seconds))
os.exit(0)
