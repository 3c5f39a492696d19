-- What scripts find: the globals that Redis gives them, which no script can change for another.
--
-- Scripts see an empty table, and its metatable shows the real globals. The same holds for each library. So every assignment meets
-- `__newindex`, which refuses it. `rawset` asks first, and what `table.insert` puts there is removed behind the script.
--
-- `native` has functions of the host. What they raise is no string for Lua, so `plain` makes it one wherever a script may catch it.
-- Functions that scripts call as the last thing they do should be those of the host: of a Lua function called so, nobody knows the line.

local real, native, eval_face, function_face = ...
local assert, error, getmetatable, next, pairs, pcall, rawget = assert, error, getmetatable, next, pairs, pcall, rawget
local rawset, select, setmetatable, tonumber, tostring, type, xpcall = rawset, select, setmetatable, tonumber, tostring, type, xpcall
local getfenv, setfenv, loadstring, collectgarbage = getfenv, setfenv, loadstring, collectgarbage
local byte, concat, find, gsub, match, sub = string.byte, table.concat, string.find, string.gsub, string.match, string.sub
local lower, floor, resume, string_meta = string.lower, math.floor, coroutine.resume, getmetatable('')
-- Whoever asks for the environment of these functions gets that of scripts.
setfenv(1, eval_face)

local READONLY = 'Attempt to modify a readonly table'
local HIDDEN = {}
local behind, faces = {}, {}

local function refuse() error(READONLY, 2) end

local function missing(_, name) error("Script attempted to access nonexistent global variable '" .. tostring(name) .. "'", 2) end

-- Lets scripts see a table that they cannot change. Also gives the metatable that does it.
local function lock(what, face, shown)
    local meta = { __index = what, __newindex = refuse, __metatable = shown or HIDDEN }
    face = setmetatable(face or {}, meta)
    behind[face] = what
    faces[#faces + 1] = face
    return face, meta
end

local function copy(what)
    local copied = {}
    for key, value in pairs(what) do copied[key] = value end
    return copied
end

-- Errors.

local ended, text_of = native.ended, native.text

-- An error as Redis has it: a table where a command failed, else a string.
local function plain(failure)
    if type(failure) == 'userdata' then
        local text, is_of_command = text_of(failure)
        return is_of_command and { err = text, ignore_error_stats_update = true } or text
    end
    if type(failure) == 'string' then return (gsub(failure, '^ringkv:%d+: ', '')) end
    return failure
end

-- An error that a script caught. One that ends the script is raised again.
local function caught(failure)
    if ended() then error(failure, 0) end
    return plain(failure)
end

local function passed(done, ...)
    if done then return done, ... end
    local failure = caught((...))
    if type(failure) == 'table' then
        local text = failure.err
        if type(text) == 'string' or type(text) == 'number' then failure = text end
    end
    return false, failure
end

local function after(done, ...)
    if done then return done, ... end
    return false, caught((...))
end

function real.pcall(...) return passed(pcall(...)) end

function real.xpcall(call, handler)
    return after(xpcall(call, function(failure) return handler(plain(failure)) end))
end

-- What an error becomes that nobody caught: its text, and where it was raised.
local function handle(failure)
    local source, line, place = native.place()
    if type(failure) == 'string' and place then failure = gsub(failure, '^ringkv:%d+: ', (gsub(place, '%%', '%%%%'))) end
    failure = plain(failure)
    if type(failure) ~= 'table' then failure = { err = 'ERR ' .. tostring(failure) } end
    failure.source, failure.line = source, line
    return failure
end

local function raise(text) error({ err = 'ERR ' .. text }, 0) end

local function join(one, other)
    for name, value in pairs(other) do one[name] = value end
    return one
end

-- The table `redis`.

local command
local redis = {
    REDIS_VERSION = native.version, REDIS_VERSION_NUM = native.version_number,
    LOG_DEBUG = 0, LOG_VERBOSE = 1, LOG_NOTICE = 2, LOG_WARNING = 3,
}

redis.log = native.redis.log

-- Libraries of functions see no more than this while they are loaded.
local loading = copy(redis)

redis.REPL_NONE, redis.REPL_AOF, redis.REPL_SLAVE, redis.REPL_REPLICA, redis.REPL_ALL = 0, 1, 2, 2, 3

-- Scripts have `command` itself in place of this one. Functions may keep it from one call to the next.
function redis.call(...) return command(...) end

function redis.pcall(...)
    local done, answer = pcall(command, ...)
    if done then return answer end
    return caught(answer)
end

function redis.error_reply(...)
    local text = ...
    if select('#', ...) ~= 1 or type(text) ~= 'string' then return { err = 'ERR wrong number or type of arguments' } end
    if sub(text, 1, 1) == '-' then text = sub(text, 2) end
    local code, rest = match(text, '^([^ ]*) (.*)$')
    if not code then code, rest = 'ERR', text end
    return { err = code .. ' ' .. gsub((gsub(rest, '^[\r\n]+', '')), '[\r\n]+$', '') }
end

function redis.status_reply(...)
    if select('#', ...) ~= 1 or type((...)) ~= 'string' then return { err = 'ERR wrong number or type of arguments' } end
    return { ok = (...) }
end

join(redis, native.redis)

local redis_of_functions = copy(redis)

function redis.breakpoint() return false end

function redis.debug() end

function redis.replicate_commands() return true end

-- Random numbers: the linear congruential generator of `lrand48`, so a seed gives the numbers that it gives in Redis.

local HALF, MULTIPLIER_HIGH, MULTIPLIER_LOW = 2 ^ 24, 0x5DE, 0xECE66D
local high, low = 0, 0
-- What the next number begins from, unless it follows another one. Few scripts ask for any.
local seed

-- An argument as C reads whole numbers.
local function whole(name, at, value, count)
    local number = tonumber(value)
    if not number then
        local found = at > count and 'no value' or type(value)
        error('bad argument #' .. at .. " to '" .. name .. "' (number expected, got " .. found .. ')', 3)
    end
    return number < 0 and -floor(-number) or floor(number)
end

local function random()
    if seed then
        local number = seed % 2 ^ 32
        high, low, seed = floor(number / 256), number % 256 * 2 ^ 16 + 0x330E, nil
    end
    local sum = low * MULTIPLIER_LOW + 11
    local rest = sum % HALF
    high, low = (high * MULTIPLIER_LOW + low * MULTIPLIER_HIGH + (sum - rest) / HALF) % HALF, rest
    return floor((high * HALF + low) / 2 ^ 17) % 0x7FFFFFFF / 0x7FFFFFFF
end

local math = real.math

function math.random(...)
    local count, drawn = select('#', ...), random()
    if count == 0 then return drawn end
    if count > 2 then error('wrong number of arguments', 2) end
    local from, to = 1, whole('random', 1, (...), count)
    if count == 2 then from, to = to, whole('random', 2, (select(2, ...)), count) end
    if from > to then error('bad argument #' .. count .. " to 'random' (interval is empty)", 2) end
    return floor(drawn * (to - from + 1)) + from
end

function math.randomseed(...) seed = whole('randomseed', 1, (...), select('#', ...)) end

-- Functions of Lua that would let a script change what others see.

function real.pairs(...)
    local what = ...
    if type(what) ~= 'table' then
        local found = select('#', ...) == 0 and 'no value' or type(what)
        error("bad argument #1 to 'pairs' (table expected, got " .. found .. ')', 2)
    end
    return next, behind[what] and copy(behind[what]) or what, nil
end

function real.rawget(what, key) return rawget(behind[what] or what, key) end

function real.rawset(what, key, value)
    if behind[what] then error(READONLY, 0) end
    return rawset(what, key, value)
end

function real.setmetatable(what, meta)
    if behind[what] then error(READONLY, 0) end
    return setmetatable(what, meta)
end

function real.getmetatable(what)
    local meta = getmetatable(what)
    return meta ~= HIDDEN and meta or nil
end

local has_moved
function real.setfenv(what, environment)
    if what == 0 then error("'setfenv' cannot change environment of given object", 2) end
    has_moved = true
    return (setfenv(type(what) == 'number' and what + 1 or what, environment))
end

-- Compiled code is not checked when it runs, so only text is taken.
function real.loadstring(text, name)
    if type(text) == 'string' and byte(text) == 27 then
        return nil, '[string "' .. match(text, '^[^%z\r\n]*') .. "\"]:1: unexpected symbol near 'char(27)'"
    end
    return loadstring(text, name or text)
end

function real.load(reader, name)
    local parts = {}
    while true do
        local part = reader()
        if part == nil or part == '' then break end
        if type(part) ~= 'string' then return nil, 'reader function must return a string' end
        parts[#parts + 1] = part
    end
    return real.loadstring(concat(parts), name or '=(load)')
end

function real.collectgarbage(what)
    if what == 'count' or what == 'step' then return collectgarbage(what) end
    return 0
end

function real.coroutine.resume(...) return after(resume(...)) end

for _, name in pairs({ 'dofile', 'loadfile', 'print', 'newproxy', 'require', 'module', 'package' }) do real[name] = nil end

-- All libraries, and the globals of scripts and of functions.

real.os = { clock = real.os.clock }
real.bit, real.struct = native.bit, native.struct
real.cmsgpack = join(native.cmsgpack, {
    _NAME = 'cmsgpack', _VERSION = 'lua-cmsgpack 0.4.0', _COPYRIGHT = 'ringkv', _DESCRIPTION = 'MessagePack for Lua',
})
real.cjson = join(native.cjson, { _NAME = 'cjson', _VERSION = '2.1.0', null = native.null })
-- Its settings are those of the script that runs, whichever table they are changed through.
function real.cjson.new() return copy(native.cjson) end
for _, name in pairs({ 'bit', 'cjson', 'cmsgpack', 'coroutine', 'math', 'os', 'string', 'struct', 'table' }) do
    real[name] = lock(real[name])
end
string_meta.__metatable = lock({ __index = real.string })

local eval_globals, function_globals = copy(real), copy(real)
local function open(globals, face, api)
    globals.redis, globals._G = lock(api), face
    setmetatable(globals, { __index = missing })
    local _, meta = lock(globals, face, lock({ __index = missing }))
    return meta
end
open(eval_globals, eval_face, redis)
local function_meta = open(function_globals, function_face, redis_of_functions)

-- Removes what a script has put past the metatables.
local function clean()
    for at = 1, #faces do
        local face = faces[at]
        for key in next, face do rawset(face, key, nil) end
    end
end

-- `running` is the `command` of a script that has not ended. A slice may end at any step, also between two assignments.
local script, keys, args, running
-- Some script since the last look at the faces could put something there.
local may_reach
local function call() return script(keys, args) end

-- Runs a script, or a function.
local function run(what, carry_out, its_keys, its_args, random_seed, is_function, is_plain)
    command, running, may_reach, seed = carry_out, carry_out, may_reach or not is_plain, random_seed
    local done, answer
    if is_function then
        script, keys, args = what, its_keys, its_args
        done, answer = xpcall(call, handle)
    else
        eval_globals.KEYS, eval_globals.ARGV, redis.call = its_keys, its_args, carry_out
        done, answer = xpcall(what, handle)
    end
    if may_reach then
        for at = 1, #faces do
            if next(faces[at]) ~= nil then clean() end
        end
        may_reach = false
    end
    if has_moved then
        has_moved = false
        setfenv(what, is_function and function_face or eval_face)
    end
    running = nil
    return done, answer
end

-- Libraries of functions.

local registered

local function is_text(value) return type(value) == 'string' or type(value) == 'number' end

local function flags_of(given)
    if type(given) ~= 'table' then raise('flags argument to redis.register_function must be a table representing function flags') end
    local flags, at = {}, 1
    while given[at] ~= nil do
        local flag = is_text(given[at]) and lower(given[at])
        if not native.flags[flag] then raise('unknown flag given') end
        flags[at], at = flag, at + 1
    end
    return flags
end

local function named(given)
    if type(given) ~= 'table' then
        raise('calling redis.register_function with a single argument is only applicable to Lua table (representing named arguments).')
    end
    local found = {}
    for key, value in next, behind[given] or given do
        if not is_text(key) then raise('named argument key given to redis.register_function is not a string') end
        key = lower(key)
        if key == 'function_name' or key == 'description' then
            if not is_text(value) then raise(key .. ' argument given to redis.register_function must be a string') end
            value = tostring(value)
        elseif key == 'callback' then
            if type(value) ~= 'function' then raise('callback argument given to redis.register_function must be a function') end
        elseif key == 'flags' then
            value = flags_of(value)
        else
            raise('unknown argument given to redis.register_function')
        end
        found[key] = value
    end
    if not found.function_name then raise('redis.register_function must get a function name argument') end
    if not found.callback then raise('redis.register_function must get a callback argument') end
    return found
end

function loading.register_function(...)
    if not registered then raise('redis.register_function can only be called on FUNCTION LOAD command') end
    local count, name, callback = select('#', ...), ...
    if count < 1 or count > 2 then raise('wrong number of arguments to redis.register_function') end
    local found
    if count == 1 then
        found = named(name)
    else
        if not is_text(name) then raise('first argument to redis.register_function must be a string') end
        if type(callback) ~= 'function' then raise('second argument to redis.register_function must be a function') end
        found = { function_name = tostring(name), callback = callback }
    end
    if not find(found.function_name, '^[%w_]+$') then
        raise('Library names can only contain letters, numbers, or underscores(_) and must be at least one character long')
    end
    for at = 1, #registered do
        if registered[at].function_name == found.function_name then raise('Function already exists in the library') end
    end
    registered[#registered + 1] = found
end

local loader_globals = setmetatable({ redis = lock(setmetatable(loading, { __index = missing })) }, { __index = missing })

-- Runs the code of a library: the functions that it registers, or the text of its error.
local function register(chunk)
    registered, function_meta.__index = {}, loader_globals
    local done, failure = pcall(chunk)
    local found = registered
    registered, function_meta.__index = nil, function_globals
    if done then return found end
    failure = plain(failure)
    if type(failure) == 'table' then return nil, tostring(failure.err) end
    return nil, 'ERR ' .. tostring(failure)
end

-- The script's slice is over.
local function pause()
    if running then running() end
end

return run, register, pause
