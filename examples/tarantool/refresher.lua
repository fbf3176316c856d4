-- Refreshes each token at its deadline. Run as many refreshers as you like: a job belongs to the connection that took
-- it, and returns to the queue when that connection closes.

local fiber = require('fiber')
local net_box = require('net.box')
local uuid = require('uuid')

local REFRESH_SECONDS = 30
local PROVIDER_SECONDS = 0.05
-- Each `take` waits at one group while jobs may be due at another, so the wait is short.
local TAKE_SECONDS = 0.05
local TIMEOUT_SECONDS = 10
local RECONNECT_SECONDS = 0.5

local password = os.getenv('TOKENS_PASSWORD')
if #arg ~= 1 or not password then
    io.stderr:write('usage: TOKENS_PASSWORD=... tarantool refresher.lua PROXY_ADDRESS\n')
    os.exit(2)
end

-- Replace this with the request to your provider. It returns the new token, and the seconds until its next refresh.
-- After a crash or a failover, it can run again for the same token.
local function refresh(_key, _token)
    fiber.sleep(PROVIDER_SECONDS)
    return uuid.str(), REFRESH_SECONDS
end

local function work(proxy)
    local options = {timeout = TIMEOUT_SECONDS}
    while true do
        local key, token = proxy:call('take', {TAKE_SECONDS}, options)
        if key ~= nil then
            local new_token, seconds = refresh(key, token)
            local is_stored = proxy:call('ack', {key, new_token, seconds}, options)
            print((is_stored and 'refreshed %s' or 'discarded the refresh of %s'):format(key))
        end
    end
end

io.stdout:setvbuf('line')
while true do
    local proxy = net_box.connect(arg[1], {user = 'app', password = password, connect_timeout = TIMEOUT_SECONDS})
    local _, failure = pcall(work, proxy)
    -- After an error, this connection may still hold a job. Closing it frees the job.
    proxy:close()
    io.stderr:write(('reconnecting: %s\n'):format(failure))
    fiber.sleep(RECONNECT_SECONDS)
end
