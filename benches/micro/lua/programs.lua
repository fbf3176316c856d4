--- arithmetic
local x = 0 for i = 1, 1e6 do x = (x + i * 3) % 1001 / 2 end
--- branches
local a, b, i = 1, 2, 0 while i < 1e6 do i = i + 1 if a < b and i ~= 7 then a, b = b, a else a = a - 1 end end
--- calls
local function fib(n) if n < 2 then return n end return fib(n - 1) + fib(n - 2) end fib(26)
--- tail calls
local function down(n) if n > 0 then return down(n - 1) end end down(5e5)
--- calls of libraries
for i = 1, 2e5 do local _ = math.max(math.floor(i / 3), 5), type(i) end
--- varargs
local function f(...) return select('#', ...), ... end for i = 1, 2e5 do f(i, 2, 3) end
--- closures
for i = 1, 1e5 do local n = i local f = function() n = n + 1 end f() end
--- methods
local C = {} C.__index = C function C:add(n) self.n = self.n + n end
local o = setmetatable({n = 0}, C) for i = 1, 2e5 do o:add(i) end
--- metamethods
local o = setmetatable({}, {__index = function(_, k) return k end, __add = function(_, b) return b end})
for i = 1, 1e5 do local _ = o + o[i] end
--- pcall
local function f(i) if i % 10 == 0 then error('no') end end for i = 1, 1e5 do pcall(f, i) end
--- coroutines
local f = coroutine.wrap(function() while true do coroutine.yield(1) end end) for i = 1, 1e5 do f() end
--- arrays
local t = {} for i = 1, 1e4 do t[#t + 1] = i end for _ = 1, 50 do for i = 2, #t do t[i] = t[i - 1] + 1 end end
--- fields
local p = {x = 1, y = 2, z = 3} for i = 1, 5e5 do p.x = p.y + p.z end
--- small tables
for i = 1, 5e4 do local t = {i, i, name = 'x'} t.more = i end
--- maps
local t, keys = {}, {} for i = 1, 1e4 do t['job:' .. i] = i keys[i] = 'job:' .. i end
for _ = 1, 50 do for i = 1, #keys do local _ = t[keys[i]] end end
--- pairs and ipairs
local t = {} for i = 1, 1000 do t[i] = i t['k' .. i] = i end
for _ = 1, 100 do for _ in pairs(t) do end for _ in ipairs(t) do end end
--- insert and remove
local t = {} for i = 1, 5e4 do table.insert(t, i) if i > 20 then table.remove(t, 1) end end
--- unpack of 7,000
local t = {} for i = 1, 7000 do t[i] = i end for _ = 1, 200 do select('#', unpack(t)) end
--- sort
local t = {} for i = 1, 2e4 do t[i] = i * 7919 % 10007 end table.sort(t) table.sort(t, function(a, b) return a > b end)
--- concatenation
local a, b = 'bull:queue:', 'active' for i = 1, 2e5 do local _ = a .. b .. ':lock' end
--- s = s .. x
local s = '' for i = 1, 3000 do s = s .. i .. ',' end
--- table.concat
local t = {} for i = 1, 1000 do t[i] = 'v' .. i end for _ = 1, 200 do table.concat(t, ',') end
--- equal strings of 40 bytes
local a, b, n = ('x'):rep(40), ('xx'):rep(20), 0 for i = 1, 1e6 do if a == b then n = n + 1 end end
--- equal strings of 10 KB
local a, b = ('x'):rep(1e4), ('xx'):rep(5e3) local t = {[a] = 1} for i = 1, 2e5 do local _ = a == b and t[b] end
--- keys of 1 KB
local t, keys = {}, {} for i = 1, 1000 do keys[i] = i .. ('x'):rep(1000) .. i t[keys[i]] = i end
for _ = 1, 300 do for i = 1, #keys do local _ = t[keys[i]] end end
--- bytes
local s = ('abc'):rep(3e4) for i = 1, #s do local _ = s:byte(i), s:sub(i, i) end
--- numbers and strings
for i = 1, 2e4 do local _ = tonumber(tostring(i / 7)) + tonumber(tostring(i)) end
--- format
for i = 1, 2e4 do string.format('%s:%05d:%.2f', 'key', i, i / 4) end
--- patterns
local s = ('user:1234=some value; '):rep(100)
for _ = 1, 100 do for _ in s:gmatch('(%a+):(%d+)=([^;]*)') do end s:gsub('%s+', '_') s:find('none', 1, true) end
--- powers and angles
for i = 1, 1e5 do local _ = i ^ 1.5 + math.sin(i) + math.log(i) end
--- compiling 30 KB
local s = ('do local function f(key, id) if rcall("EXISTS", key .. id) == 1 then return {id, n = 2} end end end\n'):rep(300)
for _ = 1, 20 do loadstring(s) end
--- cjson
local job = {id = '1234', name = 'send mail', attempts = 3, delay = 0.5, tags = {'a', 'b'}, data = ('text '):rep(40)}
for _ = 1, 5000 do cjson.decode(cjson.encode(job)) end
--- cmsgpack
local job = {id = '1234', name = 'send mail', attempts = 3, delay = 0.5, tags = {'a', 'b'}, data = ('text '):rep(40)}
for _ = 1, 5000 do cmsgpack.unpack(cmsgpack.pack(job)) end
--- struct and bit
for i = 1, 5e4 do struct.unpack('>I4d', struct.pack('>I4d', bit.bxor(i, bit.lshift(i, 3)), i)) end
