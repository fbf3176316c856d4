-- The example's service, with further procedures and all rights for the tests.

local fiber = require('fiber')

local address, role = unpack(arg)
calls = {}

function whoami(key)
    calls[key] = (calls[key] or 0) + 1
    return address
end
replica_name = whoami

function hang(key)
    whoami(key)
    while not is_released do
        fiber.sleep(0.01)
    end
    return address
end

function bytes(_, count)
    return ('x'):rep(count)
end

function push_and_fail()
    box.session.push('first')
    box.error({code = 4242, reason = 'revoked'})
end

dofile(os.getenv('EXAMPLE') .. '/tokens.lua')

-- Tarantool 2.6.0 has no elections.
local info = box.info
function fake_election(term, leader)
    local function with_election()
        return rawset(info(), 'election', {term = term, leader = leader})
    end
    box.info = setmetatable({}, {__index = info, __call = with_election})
end

if role == 'leader' then
    box.schema.user.grant('app', 'super')
end
