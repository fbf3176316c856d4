--- nothing
while true do end
--- caught
while true do pcall(function() while true do end end) end
--- handled
while true do xpcall(error, function() while true do end end) end
--- in a coroutine
while true do coroutine.resume(coroutine.create(function() while true do end end)) end
--- in a reader
while true do load(function() return ' ' end) end
--- subnormal numbers
local a, b = 1e-310, 1.1
while true do local _ = a * b / b * b / b % b % a end
--- powers
local a = 1.0001
while true do local _ = a ^ a ^ a ^ a end
--- large angles
local f = math.tan
while true do f(1e300) end
--- fmod
local f = math.fmod
while true do f(1e308, 3e-308) end
--- calls
local function f() end
while true do f() f() f() end
--- deep calls
local function f() f() end
while true do pcall(f) end
--- nested calls
local function f() pcall(f) end
while true do f() end
--- varargs
local t = {} for i = 1, 7000 do t[i] = i end local function f(...) return f(...) end
while true do f(unpack(t)) end
--- errors
local function f() local t return t.x end
while true do pcall(f) end
--- bad arguments
local function f() ('x'):rep({}) end
while true do pcall(f) end
--- long errors
local s = ('a'):rep(1e5)
while true do pcall(error, s) end
--- yields
local f = coroutine.wrap(function() while true do coroutine.yield() end end)
while true do f() end
--- coroutines
local function f() end
while true do coroutine.wrap(f)() end
--- closures
while true do local a, b local _ = function() return a, b end end
--- tables
while true do local t = {1} t.a = 1 t.b = 2 end
--- delegation
local t = {} for _ = 1, 98 do t = setmetatable({}, {__index = t, __newindex = t}) end
while true do t.x = t.y end
--- new keys
local t, i = {}, 0.5
while true do i = i + 1 t[i] = i end
--- colliding keys
local t, i = {}, 0
while true do i = i + 1 t[2 ^ 52 + i * (2 ^ 32 - 1)] = i end
--- rebuilt tables
local t = {} for i = 1, 7000 do t[i] = i end local i = 0.5
while true do i = i + 1 t[i] = 1 t[i] = nil end
--- emptied tables
local t = {} for i = 1, 7000 do t[i] = i end for i = 1, 7000 do t[i] = nil end
while true do next(t) end
--- lengths
local t = {} for i = 1, 7000 do t[i] = i end
while true do local _ = #t + #t + #t end
--- cache misses
local n, t = 2 ^ 17, {} for i = 1, n do t[i] = {0, 0, 0, 0} end
for i = 1, n do t[i][1] = t[(i * 40505) % n + 1] end local p = t[1]
while true do p = p[1][1][1][1][1][1][1][1] end
--- cache misses in an array
local n, t, p = 2 ^ 19, {}, 1 for i = 1, n do t[i] = i * 40505 % n + 1 end
while true do p = t[t[t[t[t[t[p]]]]]] end
--- shifts
local t = {} for i = 1, 7000 do t[i] = i end
while true do table.insert(t, 1, table.remove(t, 1)) end
--- shifts from far
while true do table.insert({}, -2e9, 1) end
--- sorts
local t = {} for i = 1, 7000 do t[i] = i end
while true do table.sort(t) end
--- doubling
local s = 'x'
while true do s = s .. s end
--- appending
local s = ''
while true do s = s .. 'x' end
--- comparing
local a, b = ('a'):rep(1e7), ('a'):rep(1e7)
while true do local _ = a < b end
--- hashing
local s = ('a'):rep(1e5) local t, i = {a = 1}, 0
while true do i = i + 1 local _ = t[s:sub(i % 9999)] end
--- substrings
local s = ('a'):rep(1e5) local f = s.sub
while true do f(s, 1, 127) end
--- repeating
local f = string.rep
while true do f('', 2e9) f('x', 7) end
--- addresses
local f = tostring
while true do f(f) end
--- fractions
local n = 1 / 3
while true do local _ = n .. '' end
--- huge numbers
while true do string.format('%.99f', 1e308) end
--- tiny numbers
while true do string.format('%.99e', 1e-308) end
--- ties
local s = '2.47032822920623272088e-324'
while true do local _ = s + s end
--- long ties
local s = ('%.0f'):format(2 ^ 1023):sub(1, 15) .. '8053' .. ('9'):rep(289)
while true do local _ = s + s end
--- long numbers
local s = '0x' .. ('f'):rep(1e5)
while true do tonumber(s) tonumber(s, 16) end
--- padding
while true do string.format('%099x%5s%c', 1, 'a', 65) end
--- backtracking
local s = ('a'):rep(1e5)
while true do s:find('(.-)(a*)(.-)b') end
--- sets
local s = ('a'):rep(1e5) local p = '[' .. ('%d'):rep(1000) .. ']'
while true do s:find(p) end
--- balances
local s = ('a'):rep(1e5)
while true do s:find('%bab') end
--- plain searches
local s = ('a'):rep(1e5)
while true do s:find('aab', 1, true) end
--- replacing
local s = ('a'):rep(1e5)
while true do s:gsub('.', '%0%1') end
--- compiling nothing
while true do loadstring('') end
--- compiling names
local t = {} for i = 1, 5000 do t[i] = 'a' .. i end local s = 'x=' .. table.concat(t, '+') .. '+'
while true do loadstring(s) end
--- compiling assignments
local s = 'local a ' .. (('a,'):rep(190) .. 'a=1 '):rep(20) .. '+'
while true do loadstring(s) end
--- JSON of shared tables
local t = {} for _ = 1, 99 do t = {t, t} end
while true do cjson.encode(t) end
--- JSON of escapes
local s = ('\1'):rep(1e4)
while true do cjson.decode(cjson.encode(s)) end
--- JSON of numbers
local t = {} for i = 1, 7000 do t[i] = i end local s = cjson.encode(t)
while true do cjson.decode(s) end
--- MessagePack of cycles
local t = {} for i = 1, 9 do t[i] = t end
while true do cmsgpack.pack(t) end
--- MessagePack of nests
local s = ('\145'):rep(1e4)
while true do pcall(cmsgpack.unpack, s) end
--- structs
local s = ('a'):rep(1e5) local format = ('i32'):rep(1000)
while true do struct.unpack(format, s) end
