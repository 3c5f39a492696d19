-- The targets of fuzz.rs. Each takes the fuzzer's bytes and raises an error if a check fails.
-- `original` has Lua's own `string` and `table`. Ours run first: where they finish within the budget, Lua's own finish too.

local original = ...
local byte, sub = original.string.byte, original.string.sub
local targets = {}

local function list(...) return { n = select('#', ...), ... } end

local function is_same(one, other)
    if type(one) ~= 'table' or type(other) ~= 'table' then return one == other or one ~= one and other ~= other end
    if one == other then return true end
    for key, value in next, one do
        if not is_same(value, other[key]) then return false end
    end
    for key in next, other do
        if one[key] == nil then return false end
    end
    return true
end

local function lacks_memory(results) return not results[1] and results[2] == 'not enough memory' end

local function check_same(what, ours, theirs)
    if not is_same(ours, theirs) and not lacks_memory(ours) and not lacks_memory(theirs) then
        error(what .. ': ' .. tostring(ours[2]) .. ' instead of ' .. tostring(theirs[2]))
    end
end

local function compare(library, name, ...)
    local ours = list(pcall(_G[library][name], ...))
    if not lacks_memory(ours) then check_same(name, ours, list(pcall(original[library][name], ...))) end
end

local function lines(text)
    local all = {}
    for line in original.string.gmatch(text .. '\n', '(.-)\n') do all[#all + 1] = line end
    return all
end

local function all_matches(gmatch, subject, pattern)
    local all, step = {}, gmatch(subject, pattern)
    repeat all[#all + 1] = list(pcall(step)) until not all[#all][1] or all[#all].n == 1
    return all
end

local replacements = { a = 'A', b = false, c = {}, [1] = 1.5 }
local function replace(...) return select(-1, ...) ~= 'b' and select('#', ...) .. (...) end

function targets.patterns(bytes)
    local parts = lines(bytes)
    local pattern, subject, template, number = parts[1], parts[2] or '', parts[3] or '%0', tonumber(parts[4] or '')
    compare('string', 'find', subject, pattern, number)
    compare('string', 'find', subject, pattern, number, true)
    compare('string', 'match', subject, pattern, number)
    compare('string', 'gsub', subject, pattern, template, number)
    compare('string', 'gsub', subject, pattern, replacements)
    compare('string', 'gsub', subject, pattern, replace)
    check_same('gmatch', all_matches(string.gmatch, subject, pattern), all_matches(original.string.gmatch, subject, pattern))
end

local unusual = { 2 ^ 31, -2 ^ 31, 2 ^ 31 - 1, 2 ^ 32 + 1, 2 ^ 63, 1 / 0, 0 / 0, 1.5, 9000, '2', '', 'x', '%d%s', '\0', true, {}, type }
local changes = { 'insert', 'remove', 'concat', 'sort', 'foreachi' }
local guarded = { unpack, pcall, xpcall, pairs, rawget, getmetatable, loadstring, load, coroutine.resume, coroutine.wrap, math.max,
    math.random, bit.tohex, bit.band, bit.rol, struct.pack, cjson.encode, cmsgpack.pack, cmsgpack.unpack_limit }

-- Each call takes one byte for the function, one for the number of arguments, and one for each argument.
function targets.tables(bytes)
    local ours, theirs, at = {}, {}, 0
    local function take()
        at = at + 1
        return byte(bytes, at) or 0
    end
    local function values(count)
        if count == 0 then return end
        local drawn = take()
        if drawn < 160 then return drawn % 16 - 3, values(count - 1) end
        return unusual[drawn % 20], values(count - 1)
    end
    while at < #bytes do
        local drawn = take()
        local given = list(values(take() % 4))
        if drawn < 160 then
            local name = changes[drawn % #changes + 1]
            local results = list(pcall(table[name], ours, unpack(given, 1, given.n)))
            if lacks_memory(results) then return end
            check_same(name, results, list(pcall(original.table[name], theirs, unpack(given, 1, given.n))))
            check_same(name, ours, theirs)
        elseif drawn < 192 then
            -- Lua's own takes seconds to repeat nothing 2^31 times.
            if given[1] ~= '' then compare('string', ({ 'rep', 'format', 'char' })[drawn % 3 + 1], unpack(given, 1, given.n)) end
        else
            local call = guarded[drawn % #guarded + 1]
            pcall(call, unpack(given, 1, given.n))
            pcall(call, ours, unpack(given, 1, given.n))
        end
    end
    return ours
end

-- The first round may lose something, such as digits or keys of a wrong kind. The second one must not.
local function check_rounds(name, decode, encode, text)
    local is_decoded, first = pcall(decode, text)
    if not is_decoded then return end
    local is_encoded, again = pcall(encode, first)
    if not is_encoded then return first end
    local is_read, second = pcall(decode, again)
    -- MessagePack has nil in place of a table below the 16th level, even if that table is a key.
    if not is_read and name == 'msgpack' and second == 'table index is nil' then return first end
    assert(is_read, second)
    local third = decode(encode(second))
    -- Tables as keys cannot be compared.
    if name == 'json' or type(second) ~= 'table' then check_same(name, { true, second }, { true, third }) end
    return first
end

function targets.codecs(bytes)
    local kind, text = (byte(bytes) or 0) % 3, sub(bytes, 2)
    if kind == 0 then return check_rounds('json', cjson.decode, cjson.encode, text) end
    if kind == 1 then
        pcall(cmsgpack.unpack_limit, text, byte(text, -1) or 0, byte(text, -2) or 0)
        return check_rounds('msgpack', cmsgpack.unpack, cmsgpack.pack, text)
    end
    local format, data = original.string.match(text, '^([^\n]*)\n?(.*)$')
    local is_fixed, size = pcall(struct.size, format)
    local fields = list(pcall(struct.unpack, format, data))
    if fields[1] and is_fixed then
        assert(fields[fields.n] == size + 1, 'unpack reads as many bytes as size says')
        assert(#struct.pack(format, unpack(fields, 2, fields.n)) == size, 'pack writes as many bytes as size says')
    end
    pcall(struct.pack, format, unpack(fields, 2, fields.n))
    pcall(struct.unpack, format, data, tonumber(data))
    return fields
end

return targets
