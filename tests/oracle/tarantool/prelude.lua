-- What each client script starts with. The arguments are the proxy's address, and then those of all servers.

local fiber = require('fiber')
local net_box = require('net.box')

local function connect(address)
    return net_box.connect(address, {user = 'app', password = os.getenv('TOKENS_PASSWORD')})
end

local function on(address, code)
    local connection = connect(address)
    local result = connection:eval(code)
    connection:close()
    return result
end

local function await(condition)
    while select(2, pcall(condition)) ~= true do
        fiber.sleep(0.02)
    end
end

local function expect_error(code, text, future)
    local result, failure = future:wait_result()
    assert(result == nil and failure.code == code and failure.message:find(text, 1, true), tostring(failure))
end

local main = fiber.self():id()
fiber.create(function()
    fiber.sleep(60)
    io.stderr:write('the script hangs: ', require('yaml').encode(fiber.info()[main]))
    os.exit(1)
end)

local proxy = connect(arg[1])
local servers = {unpack(arg, 2)}

local function start(procedure, ...)
    return proxy:call(procedure, {...}, {is_async = true})
end
