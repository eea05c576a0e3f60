-- The script sandbox. Its globals and libraries are read-only, so no state leaks between scripts.
-- Takes the server's functions in `host`. Returns the new globals and a function that runs a script.

local host = ...
local create, error, next, pairs, rawget, rawset, resume = coroutine.create, error, next, pairs, rawget, rawset, coroutine.resume
local pcall, select, setmetatable, type, xpcall = pcall, select, setmetatable, type, xpcall
local byte, concat, count, sort = string.byte, table.concat, collectgarbage, table.sort
local loadstring, ipairs, tostring = loadstring, ipairs, tostring

-- Maximum nesting depth of coroutines. Lua's limit on native stack use is counted separately for
-- each coroutine.
local MAX_COROUTINES = 5
-- Longer lists are sorted with a Lua comparator, so that the time limit is checked during the sort.
local LONG_LIST = 1000

local is_proxy, proxies = {}, {}

local function refuse()
  error("Attempt to modify a readonly table", 2)
end

-- Returns a read-only proxy for `content`.
local function read_only(content, metatable)
  local proxy = setmetatable({}, { __index = content, __newindex = refuse, __metatable = metatable or false })
  is_proxy[proxy], proxies[#proxies + 1] = true, proxy
  return proxy
end

local function check_writable(t)
  if is_proxy[t] then
    error("Attempt to modify a readonly table", 0)
  end
  return t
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
  tostring = tostring, type = type, unpack = unpack,
}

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
  return loadstring(text, name)
end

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

local tables = {}
for name, f in pairs(table) do
  tables[name] = f
end
function tables.sort(t, before)
  if before == nil and #t > LONG_LIST then
    before = function(a, b)
      return a < b
    end
  end
  return sort(t, before)
end
-- The C `table.insert` bypasses read-only proxies, so we clean them after a script that accessed it.
local inserts = false
base.table = read_only(function(_, name)
  inserts = inserts or name == "insert"
  return tables[name]
end)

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

local function clean()
  inserts = false
  for at = 1, #proxies do
    local proxy = proxies[at]
    if next(proxy) ~= nil then
      for key in pairs(proxy) do
        rawset(proxy, key, nil)
      end
    end
  end
end

return globals, function(script, run, keys, arguments)
  command, depth = run, 0
  base.KEYS, base.ARGV = keys, arguments
  local ok, result = xpcall(script, host.failed)
  command = nil
  if inserts then
    clean()
  end
  return ok, result
end
