-- The script sandbox. Its globals and libraries are read-only, so no state leaks between scripts.
-- Takes the server's functions in `host`. Returns the new globals and a function that runs a script.

local host = ...
local create, error, next, pairs, rawget, rawset, resume = coroutine.create, error, next, pairs, rawget, rawset, coroutine.resume
local pcall, select, setmetatable, type, xpcall = pcall, select, setmetatable, type, xpcall
local byte, concat, count, sort = string.byte, table.concat, collectgarbage, table.sort
local loadstring, ipairs, tostring = loadstring, ipairs, tostring
local gcinfo, insert, remove, tonumber, unpack = gcinfo, table.insert, table.remove, tonumber, unpack

-- Maximum nesting depth of coroutines. Lua's limit on native stack use is counted separately for
-- each coroutine.
local MAX_COROUTINES = 5
-- Longer lists are sorted with a Lua comparator, so that the time limit is checked during the sort.
local LONG_LIST = 1000
-- So are lists whose length times the size of the VM in KiB exceeds this, since their items may be
-- long strings.
local LONG_SORT = 2 ^ 20
-- Lua's library keeps indexes in a C `int`. It wraps larger ones, and overflows at the very end.
local MAX_INDEX = 2 ^ 31 - 2
-- The most list items that fit in 1 KiB.
local ITEMS_PER_KIB = 64
local MAX_RESULTS, exceeded_limit = host.MAX_RESULTS, host.exceeded_limit

local is_proxy = {}

local function refuse()
  error("Attempt to modify a readonly table", 2)
end

-- Returns a read-only proxy for `content`.
local function read_only(content, metatable)
  local proxy = setmetatable({}, { __index = content, __newindex = refuse, __metatable = metatable or false })
  is_proxy[proxy] = true
  return proxy
end

local function check_writable(t)
  if is_proxy[t] then
    error("Attempt to modify a readonly table", 0)
  end
  return t
end

-- Raises Lua's error for a wrong type in argument `at` of `name`, `level` calls above the caller.
local function wrong_type(name, at, expected, value, level)
  local text = "bad argument #%d to '%s' (%s expected, got %s)"
  error(text:format(at, name, expected, type(value)), level + 2)
end

-- Returns argument `at` of `name` as an index that is safe to pass to C.
local function index(name, at, value)
  local number = tonumber(value)
  if not number then
    wrong_type(name, at, "number", value, 2)
  elseif not (-MAX_INDEX <= number and number <= MAX_INDEX) then
    error(("bad argument #%d to '%s' (index out of range)"):format(at, name), 3)
  end
  return number
end

-- Fails unless the VM is large enough to hold `items` list items. C can't be interrupted, and
-- would also visit every gap: a table of 30 items can have a length of 2^29.
local function check_dense(name, items)
  if items > LONG_LIST and items > gcinfo() * ITEMS_PER_KIB then
    error("too many gaps in the table for '" .. name .. "'", 3)
  end
end

-- Finishes a protected call. `host.caught` turns server errors into strings and re-raises aborts.
local function finish_pcall(ok, ...)
  if ok then
    return true, ...
  end
  return false, host.caught((...), false)
end

local base = {
  _VERSION = _VERSION, assert = assert, error = error, gcinfo = gcinfo, getmetatable = getmetatable, ipairs = ipairs,
  next = next, pairs = pairs, rawequal = rawequal, rawget = rawget, select = select, tonumber = tonumber,
  tostring = tostring, type = type,
}

-- The C function overflows when it subtracts the two indexes, and then overruns its stack.
function base.unpack(...)
  local t, first, last = ...
  if type(t) ~= "table" then
    wrong_type("unpack", 1, "table", t, 1)
  end
  first = first == nil and 1 or index("unpack", 2, first)
  last = last == nil and #t or index("unpack", 3, last)
  if last - first >= MAX_RESULTS then
    error("too many results to unpack", 2)
  end
  return unpack(...)
end

function base.rawset(t, key, value)
  return rawset(check_writable(t), key, value)
end

function base.setmetatable(t, meta)
  return setmetatable(check_writable(t), meta)
end

function base.pcall(...)
  return finish_pcall(pcall(...))
end

-- Calls the handler after unwinding. Inside a real error handler, the time limit is not checked.
function base.xpcall(f, handler)
  local function handled(ok, ...)
    if ok then
      return true, ...
    end
    return false, (handler(host.caught((...), true)))
  end
  return handled(pcall(f))
end

function base.collectgarbage(what)
  if what == nil or what == "collect" then
    return count("collect")
  end
  return what == "count" and count("count") or 0
end

function base.loadstring(text, name)
  if byte(text, 1) == 27 then
    return nil, "only text can be loaded"
  end
  local reason = exceeded_limit(text)
  if reason then
    return nil, "the text " .. reason
  end
  return loadstring(text, name)
end

-- Collects the text first. If the parser called `part`, a garbage collection could free the name
-- of the chunk while it is in use.
function base.load(part, name)
  local parts = {}
  for text in part do
    if text == "" then
      break
    end
    parts[#parts + 1] = text
  end
  return base.loadstring(concat(parts), name or "=(load)")
end

local depth = 0

local function leave(...)
  depth = depth - 1
  return finish_pcall(...)
end

local function enter(co, ...)
  if depth >= MAX_COROUTINES then
    error("C stack overflow", 2)
  end
  depth = depth + 1
  return leave(resume(co, ...))
end

local function unwrap_or_raise(ok, ...)
  if ok then
    return ...
  end
  error((...), 0)
end

base.coroutine = read_only({
  create = create, resume = enter, running = coroutine.running, status = coroutine.status, yield = coroutine.yield,
  wrap = function(f)
    local co = create(f)
    return function(...)
      return unwrap_or_raise(enter(co, ...))
    end
  end,
})

local tables = { concat = concat, getn = table.getn, maxn = table.maxn, setn = table.setn }

function tables.insert(t, ...)
  if type(t) ~= "table" then
    wrong_type("insert", 1, "table", t, 1)
  end
  check_writable(t)
  local given = select("#", ...)
  if given == 2 then
    check_dense("insert", #t - index("insert", 2, (...)))
  elseif given ~= 1 then
    error("wrong number of arguments to 'insert'", 2)
  end
  insert(t, ...)
end

function tables.remove(t, at)
  if type(t) ~= "table" then
    wrong_type("remove", 1, "table", t, 1)
  elseif at ~= nil and index("remove", 2, at) >= 1 then
    check_dense("remove", #t - at)
  end
  return remove(t, at)
end

function tables.sort(t, before)
  if type(t) ~= "table" then
    wrong_type("sort", 1, "table", t, 1)
  elseif #t > LONG_LIST or #t * gcinfo() > LONG_SORT then
    local given = before
    if given == nil then
      before = function(a, b)
        return a < b
      end
    -- Only a Lua function can be a coroutine. Any other does not check the time limit.
    elseif type(given) == "function" and not pcall(create, given) then
      before = function(a, b)
        return given(a, b)
      end
    end
  end
  return sort(t, before)
end

-- These two loop in Lua, so that the time limit is checked even if `visit` is a library function.
function tables.foreach(t, visit)
  for key, value in pairs(t) do
    local result = visit(key, value)
    if result ~= nil then
      return result
    end
  end
end

function tables.foreachi(t, visit)
  for at = 1, tables.getn(t) do
    local result = visit(at, rawget(t, at))
    if result ~= nil then
      return result
    end
  end
end
base.table = read_only(tables)

local strings = {}
for _, name in ipairs({ "byte", "char", "format", "len", "lower", "reverse", "sub", "upper" }) do
  strings[name] = string[name]
end
for name, f in pairs(host.string) do
  strings[name] = f
end
local strings_proxy = read_only(strings)
base.string = strings_proxy
local meta = getmetatable("")
meta.__index = strings
meta.__metatable = read_only({ __index = strings_proxy })

local maths = {}
for name, f in pairs(math) do
  maths[name] = f
end
for name, f in pairs(host.math) do
  maths[name] = f
end
base.math = read_only(maths)

for _, name in ipairs({ "bit", "cjson", "cmsgpack", "os", "struct" }) do
  base[name] = read_only(host[name])
end

-- Runs a command for the current script. Takes the arguments as a table, because passing them
-- individually would use up the limited slots for values referenced from Rust.
local command

local redis = {}
for name, value in pairs(host.redis) do
  redis[name] = value
end
function redis.call(...)
  return command(false, select("#", ...), { ... })
end
function redis.pcall(...)
  return command(true, select("#", ...), { ... })
end
-- The server treats this name as a request to check the command that follows it.
function redis.acl_check_cmd(...)
  return command(false, select("#", ...) + 1, { "redis.acl_check_cmd", ... }) == 1
end

local function single(field, ...)
  local text = ...
  if select("#", ...) ~= 1 or type(text) ~= "string" then
    return { err = "ERR wrong number or type of arguments" }
  end
  return { [field] = text }
end
function redis.status_reply(...)
  return single("ok", ...)
end
function redis.error_reply(...)
  local reply = single("err", ...)
  if byte(reply.err, 1) == 45 then
    reply.err = strings.sub(reply.err, 2)
  elseif not strings.find(reply.err, " ", 1, true) then
    reply.err = "ERR " .. reply.err
  end
  return reply
end
base.redis = read_only(redis)
base.server = base.redis

setmetatable(base, {
  __index = function(_, name)
    error("Script attempted to access nonexistent global variable '" .. tostring(name) .. "'", 2)
  end,
})
local globals = read_only(base)
base._G = globals

return globals, function(script, run, keys, arguments)
  command, depth = run, 0
  base.KEYS, base.ARGV = keys, arguments
  local ok, result = xpcall(script, host.failed)
  command = nil
  return ok, result
end
