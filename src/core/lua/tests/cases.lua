return 1 + 2 * 3 ^ 2, -2 ^ 2, 2 ^ 3 ^ 2, -7 % 3, 7 % -3, 5.5 % 2, '10' + '0x10', 1 .. 2
--> 19, -4, 512, 2, -2, 1.5, 26, 12
return 1e15, 1e14 - 1, 2 ^ 53, 0.1, 1 / 3, 1e-5, 1e100, 5e-324, 1 / 0, 0 / 0, 99999999999999.5
--> 1e+15, 99999999999999, 9.007199254741e+15, 0.1, 0.33333333333333, 1e-05, 1e+100, 4.9406564584125e-324, inf, -nan, 1e+14
return tonumber(' 1e1 '), tonumber('0x.8p1'), tonumber('1e'), tonumber(''), tonumber('z', 36), tonumber('-1', 2)
--> 10, 1, nil, nil, 35, 1.844674407371e+19
local a, b = nil, 2 return a and b, a or b, not a == true, b > 1 and 'x' or 'y', not (a or b), (b < 1) or a
--> nil, 2, true, x, false, nil
return 'a\0b' < 'a\0c', 'a' <= 'a', 'b' > 'ab', '\65\t\x' == 'A\9x', [==[a]]b]==] --[[ c ]] .. "d"
--> true, true, true, true, a]]bd
local t, i = {}, 1 t[i], i, t[i + 1] = 'a', 2, 'b', 'more' return t[1], t[2], i
--> a, b, 2
local f = {} for i = 1, 3 do f[i] = function() i = i + 10 return i end end return f[1](), f[1](), f[3]()
--> 11, 21, 13
local f, n = {}, 0 repeat local k = n n = n + 1 f[n] = function() return k end until k == 2 return f[1](), f[3]()
--> 0, 2
local f while true do local x = 1 f = function() return x end break end local y = 2 return f(), y
--> 1, 2
local f pcall(function() local x = 7 f = function() return x end error() end) select(1, 1, 2, 3, 4) return f()
--> 7
local s = '' for i = 10, 1, -4 do if i > 9 then s = s .. 'a' elseif i > 5 then s = s .. 'b' else s = s .. i end end return s
--> ab2
local function f(a, ...) return select('#', ...), (...), ... end return f(1, nil, 3, nil)
--> 3, nil, nil, 3, nil
local function f(...) return arg.n, arg[2] end return f('a', 'b')
--> 2, b
local function down(n) if n == 0 then return 'end' end return down(n - 1) end return down(30000)
--> end
local o = {n = {}} function o.n:f(x) return self == o.n, x end return o.n:f 'x'
--> true, x
return #{1, nil, 3}, #{1, nil, 3, nil}, #{n = 1}, #{unpack({1, nil, 3}, 1, 5)}, table.maxn({[7.5] = 1})
--> 3, 1, 0, 1, 7.5
local s = '' for k in pairs({id = 1, name = 2, data = 3, [10] = 4, [0.5] = 5, 6, opts = 7}) do s = s .. k .. ';' end return s
--> 1;0.5;name;10;id;data;opts;
local t = {a = 1, b = 2, 3} for k in pairs(t) do t[k] = nil end return next(t), pcall(next, t, 'c')
--> nil, false, invalid key to 'next'
local t = setmetatable({}, {__index = function(_, k) return k .. '!' end, __call = function(_, x) return x end}) return t.a, t(5)
--> a!, 5
local u = {} local t = setmetatable({}, {__newindex = u, __metatable = 1}) t.a = 2 return rawget(t, 'a'), u.a, getmetatable(t)
--> nil, 2, 1
local m = {__lt = function() return 1 end, __eq = next} local a, b = setmetatable({}, m), setmetatable({}, m) return a < b, a <= b
--> true, false
local t = setmetatable({}, {__concat = function(a, b) return type(a) .. type(b) end, __unm = type}) return 1 .. t .. 2 .. 3, -t
--> 1tablestring, table
local c = coroutine.wrap(function(a) return coroutine.yield(a + coroutine.yield(a)) end) return c(1), c(2), c(4), pcall(c)
--> 1, 3, 4, false, cannot resume dead coroutine
local c = coroutine.create(function() return pcall(coroutine.yield) end) return coroutine.status(c), coroutine.resume(c)
--> suspended, true, false, attempt to yield across metamethod/C-call boundary
local x, f = 1 coroutine.wrap(function() local y = 5 x, f = 2, function() return y end coroutine.yield() end)() return x, f()
--> 2, 5
return pcall(error, {err = 'ERR text'})
--> false, ERR text
return xpcall(function() error('a', 2) end, function(e) return e .. '!' end)
--> false, a!
return xpcall(error, error)
--> false, error in error handling
local t = {} return t.a.b
--> error: test:1: attempt to index field 'a' (a nil value)
local t local function f() return #t end return f()
--> error: test:1: attempt to get length of upvalue 't' (a nil value)
local t = {} t:go()
--> error: test:1: attempt to call method 'go' (a nil value)
local a = {} return 'x' .. a
--> error: test:1: attempt to concatenate local 'a' (a table value)
return math + 1
--> error: test:1: attempt to perform arithmetic on global 'math' (a table value)
return 1 < 'a'
--> error: test:1: attempt to compare number with string
local t = {} t[0 / 0] = 1
--> error: test:1: table index is NaN
for i = 1, {} do end
--> error: test:1: 'for' limit must be a number
local function f() f() end f()
--> error: test:1: stack overflow
return ('x'):rep()
--> error: test:1: bad argument #1 to 'rep' (number expected, got no value)
return missing
--> error: test:1: Script attempted to access nonexistent global variable 'missing'
added = 1
--> error: test:1: Attempt to modify a readonly table
string.len = nil
--> error: test:1: Attempt to modify a readonly table
rawset(_G, 'a', 1)
--> error: Attempt to modify a readonly table
setmetatable(cjson, {})
--> error: Attempt to modify a readonly table
getmetatable('').__index = nil
--> error: test:1: Attempt to modify a readonly table
table.insert(math, 1)
--> error: Attempt to modify a readonly table
return loadstring('return 1 +')
--> nil, [string "return 1 +"]:1: unexpected symbol near '<eof>'
return loadstring('if x then\r\n\r\nf(', '=name')
--> nil, name:3: unexpected symbol near '<eof>'
return loadstring('while x do\n y = "a\\300"')
--> nil, [string "while x do..."]:2: escape sequence too large near '"a'
return loadstring('\27Lua')
--> nil, [string "Lua"]:1: unexpected symbol near 'char(27)'
return loadstring('local a\n\nreturn a\n.b', '@file')()
--> error: file:4: attempt to index local 'a' (a nil value)
return ('hello'):sub(2, -2), ('hello'):sub(-99, 1), ('aB'):upper():reverse(), string.char(72, 105), ('abc'):byte(-2, 9)
--> ell, h, BA, Hi, 98, 99
return ('%5d|%-5s|%05.1f|%#x|%e|%g|%q|%+.3i'):format(42.9, 'ab', 2.25, 255, 1234.5, 1e-10, 'a"\0', 7)
-->    42|ab   |002.2|0xff|1.234500e+03|1e-10|"a\"\000"|+007
return ('key:12=(a(b))'):find('(%d+)=()(%b())')
--> 5, 13, 12, 8, (a(b))
return ('a.b'):find('.', 1, true), ('  x y '):match('^%s*(.-)%s*$'), ('abab'):match('(ab)%1'), ('a b'):gsub('%f[%w]', '^')
--> 2, x y, ab, ^a ^b, 2
return ('abc'):gsub('%w', {a = 1, b = false}), ('abc'):gsub('[^b]', string.upper, 1), ('abc'):gsub('b*', '<%0>')
--> 1bc, Abc, <>a<b><>c<>, 4
local s = '' for k, v in ('a=1, b=2'):gmatch('(%w+)=(%w+)') do s = v .. k .. s end return s
--> 2b1a
return ('a'):find('[a')
--> error: test:1: malformed pattern (missing ']')
local t = {1, 2, 3} table.insert(t, 2, 9) table.insert(t, 8) return table.remove(t, 1), table.concat(t, '-')
--> 1, 9-2-3-8
local t = {'bb', 'a', 'cc', 'd', 'ee', 'f', 'gg'} table.sort(t, function(a, b) return #a < #b end) return unpack(t)
--> d, a, f, ee, bb, cc, gg
table.sort({1, 2, 3, 4, 5}, function() return true end)
--> error: test:1: invalid order function for sorting
return select('#', unpack({}, 1, 7000)), pcall(unpack, {}, 1, 8000)
--> 7000, false, too many results to unpack
math.randomseed(7) return math.random(), math.random(100), math.fmod(-7, 3), math.max(1, 3, 2), math.modf(-1.5)
--> 0.26644419658298, 69, -1, 3, -1, -0.5
return bit.band(-1, 0xff), bit.lshift(1, 31), bit.rshift(-1, 28), bit.tobit(2 ^ 32 + 2.5), bit.tohex(255, -4)
--> 255, -2147483648, 15, 2, 00FF
return cjson.encode({id = 1, list = {1, nil, 'a/b\n'}, empty = {}, none = cjson.null, [5] = 0.1})
--> {"list":[1,null,"a\/b\n"],"id":1,"empty":{},"5":0.1,"none":null}
local t = cjson.decode('{"a": [1e2, null, "\\ud83d\\ude00"], "b": {}}') return t.a[1], t.a[2] == cjson.null, t.a[3]:byte(1, 4)
--> 100, true, 240, 159, 152, 128
return cjson.decode('{"a": 1,}')
--> error: test:1: Expected object key string but found T_OBJ_END at character 9
return cjson.encode({[20] = 1})
--> error: test:1: Cannot serialise table: excessively sparse array
local json = cjson.new() json.encode_number_precision(3) return json.encode(math.pi), cjson.encode(math.pi)
--> 3.14, 3.1415926535898
return cmsgpack.pack({a = {-33, 256, 0.5}}, true):byte(1, -1)
--> 129, 161, 97, 147, 208, 223, 205, 1, 0, 202, 63, 0, 0, 0, 195
return cmsgpack.unpack_limit(cmsgpack.pack(1, 'two', 2 ^ 40, 4), 2, 1)
--> 14, two, 1099511627776
return cmsgpack.unpack('\221\255\255\255\255')
--> error: test:1: Missing bytes in input.
return struct.size('!4bi'), struct.unpack('>hBc0s<d', struct.pack('>hBc0s<d', -2, 2, 'ab', 'z', 1.5))
--> 8, -2, ab, z, 1.5, 16
