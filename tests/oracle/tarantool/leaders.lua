-- One client stays connected while its group's leader dies, is demoted, hangs, and has a rival.

local first, second, third = unpack(servers)

local function await_leader(address)
    await(function() return proxy:call('whoami', {'probe'}) == address end)
end

local function interrupt(leader, signal)
    local call = start('hang', signal)
    await(function() return on(leader, 'return calls')[signal] == 1 end)
    assert(os.execute(('kill -%s %d'):format(signal, on(leader, 'return box.info.pid'))) == 0)
    return call
end

expect_error(32, 'TIMEOUT', interrupt(first, 'KILL'))
expect_error(32, 'UNAVAILABLE', start('whoami', 'refused'))
await(function() return proxy:call('replica_name', {'probe'}) ~= first end)
on(second, 'box.cfg({read_only = false})')
await_leader(second)

local slow = start('hang', 'slow')
await(function() return on(second, 'return calls').slow == 1 end)
on(third, 'box.cfg({read_only = false})')
await(function() return pcall(expect_error, 32, 'several servers are writable', start('whoami', 'probe')) end)
on(second, 'fake_election(2, box.info.id)')
on(third, 'fake_election(3, box.info.id)')
await_leader(third)
on(second, 'is_released = true')
assert(slow:wait_result()[1] == second, 'a demoted server finishes its calls')

expect_error(32, 'TIMEOUT', interrupt(third, 'STOP'))
await_leader(second)
local calls = on(second, 'return calls')
assert(not calls.KILL and not calls.STOP and not calls.refused, 'a call ran twice, or after UNAVAILABLE')
