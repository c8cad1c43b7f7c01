//! The steps that Redis does whole: each is a script, so that no reader sees half of it.
//!
//! The list is kept by tag, and by priority among equal tags, the first one at its left end. The index says where each job is: in the list
//! (an empty text), or in the hands of the worker that it names.

use redis::Script;

/// The functions for a command with many arguments: a call costs Redis more than the field that it sets. Lua's stack has room for
/// 8,000 values, so they go in parts, each of an even number.
const BULK: &str = r#"
local function call_with(command, key, values)
    for i = 1, #values, 1000 do redis.call(command, key, unpack(values, i, math.min(i + 999, #values))) end
end
local function values_of(hash, fields)
    local values = {}
    for i = 1, #fields, 1000 do
        local part = redis.call('HMGET', hash, unpack(fields, i, math.min(i + 999, #fields)))
        for j = 1, #part do values[i + j - 1] = part[j] end
    end
    return values
end
"#;

/// The functions that keep the list in order.
///
/// `LINSERT` walks the list from its left end. So entries that belong shortly before its right end, as when two relays overtake
/// each other, are merged with that end instead.
const ORDER: &str = r#"
local function ranked(entry, arrival)
    return { entry = entry, arrival = arrival, tag = tonumber(string.match(entry, '"tag":(%d+)') or '0'),
        priority = tonumber(string.match(entry, '"priority":(-?%d+)') or '0') }
end
local function goes_before(one, other)
    if one.tag ~= other.tag then return one.tag < other.tag end
    if one.priority ~= other.priority then return one.priority > other.priority end
    return one.arrival < other.arrival
end
local function place(list, count, job)
    local function is_behind(at) return goes_before(job, ranked(redis.call('LINDEX', list, at), 0)) end
    if count == 0 or not is_behind(-1) then return count end
    local low, high = 0, count - 1
    while low < high do
        local middle = math.floor((low + high) / 2)
        if is_behind(middle) then high = middle else low = middle + 1 end
    end
    return low
end
local function merge(list, count, from, jobs)
    for i, entry in ipairs(redis.call('LRANGE', list, from, -1)) do jobs[#jobs + 1] = ranked(entry, i - count) end
    if from == 0 then redis.call('DEL', list) elseif from < count then redis.call('LTRIM', list, 0, from - 1) end
    table.sort(jobs, goes_before)
    local entries = {}
    for i, job in ipairs(jobs) do entries[i] = job.entry end
    call_with('RPUSH', list, entries)
end
local function insert(list, count, entries)
    local jobs = {}
    for i, entry in ipairs(entries) do jobs[i] = ranked(entry, i) end
    table.sort(jobs, goes_before)
    for i, job in ipairs(jobs) do
        local at = place(list, count, job)
        if count - at <= 16 * (#jobs - i + 1) then
            local rest = {}
            for j = i, #jobs do rest[#rest + 1] = jobs[j] end
            return merge(list, count, at, rest)
        end
        count = redis.call('LINSERT', list, 'BEFORE', redis.call('LINDEX', list, at), job.entry)
    end
end
"#;

/// KEYS list, index; ARGV channel, then an id and an entry for each job.
const PUSH: &str = r#"
local count, ids, entries, listed, seen = redis.call('LLEN', KEYS[1]), {}, {}, {}, {}
for i = 2, #ARGV, 2 do ids[#ids + 1] = ARGV[i] end
for i, holder in ipairs(values_of(KEYS[2], ids)) do
    if holder ~= '' and not seen[ids[i]] then
        seen[ids[i]] = true
        entries[#entries + 1] = ARGV[2 * i + 1]
        listed[2 * #entries - 1], listed[2 * #entries] = ids[i], ''
    end
end
call_with('HSET', KEYS[2], listed)
insert(KEYS[1], count, entries)
if #entries > 0 then redis.call('PUBLISH', ARGV[1], #entries) end
return #entries
"#;

/// KEYS list, index, taken, alive, workers; ARGV worker, limit, milliseconds of a heartbeat. Entries that are none of
/// ours are dropped.
const TAKE: &str = r#"
redis.call('SET', KEYS[4], '1', 'PX', ARGV[3])
redis.call('SADD', KEYS[5], ARGV[1])
local entries = redis.call('LRANGE', KEYS[1], 0, tonumber(ARGV[2]) - 1)
redis.call('LTRIM', KEYS[1], #entries, -1)
local ids, taken, held = {}, {}, {}
for _, entry in ipairs(entries) do
    local id = string.match(entry, '"id":"([^"]+)"')
    if id then
        ids[#ids + 1] = id
        taken[2 * #ids - 1], taken[2 * #ids] = id, entry
        held[2 * #ids - 1], held[2 * #ids] = id, ARGV[1]
    end
end
call_with('HSET', KEYS[3], taken)
call_with('HSET', KEYS[2], held)
return ids
"#;

/// KEYS index, taken; ARGV worker, then ids.
const SETTLE: &str = r#"
local ids, held = {}, {}
for i = 2, #ARGV do ids[i - 1] = ARGV[i] end
for i, holder in ipairs(values_of(KEYS[1], ids)) do
    if holder == ARGV[1] then held[#held + 1] = ids[i] end
end
call_with('HDEL', KEYS[2], ids)
call_with('HDEL', KEYS[1], held)
return 0
"#;

/// KEYS list, index, taken, alive, workers; ARGV worker, channel, whether even of one that lives.
const RETURN: &str = r#"
if ARGV[3] == '0' and redis.call('EXISTS', KEYS[4]) == 1 then return 0 end
local taken = redis.call('HGETALL', KEYS[3])
local count, entries = redis.call('LLEN', KEYS[1]), {}
for i = 1, #taken, 2 do
    if redis.call('HGET', KEYS[2], taken[i]) == ARGV[1] then
        entries[#entries + 1] = taken[i + 1]
        redis.call('HSET', KEYS[2], taken[i], '')
    end
end
insert(KEYS[1], count, entries)
redis.call('DEL', KEYS[3])
if ARGV[3] == '0' then redis.call('SREM', KEYS[5], ARGV[1]) end
if #entries > 0 then redis.call('PUBLISH', ARGV[2], #entries) end
return #entries
"#;

/// KEYS list, index; ARGV an id and an entry for each job that does not wait any more.
const DROP: &str = r#"
local dropped = 0
for i = 1, #ARGV, 2 do
    dropped = dropped + redis.call('LREM', KEYS[1], 0, ARGV[i + 1])
    if redis.call('HGET', KEYS[2], ARGV[i]) == '' then redis.call('HDEL', KEYS[2], ARGV[i]) end
end
return dropped
"#;

/// KEYS a list; ARGV how long it is to be.
const SHOW: &str = r#"
local length, wanted = redis.call('LLEN', KEYS[1]), tonumber(ARGV[1])
if wanted == 0 then
    redis.call('DEL', KEYS[1])
elseif length > wanted then
    redis.call('LTRIM', KEYS[1], 0, wanted - 1)
end
while length < wanted do
    local more = {}
    for i = 1, math.min(wanted - length, 1000) do more[i] = 'waiting' end
    length = redis.call('RPUSH', KEYS[1], unpack(more))
end
return wanted
"#;

/// KEYS letters, their index; ARGV how many are kept, then an id and an entry for each.
const BURY: &str = r#"
for i = 2, #ARGV, 2 do
    local old = redis.call('HGET', KEYS[2], ARGV[i])
    if old then redis.call('LREM', KEYS[1], 0, old) end
    redis.call('RPUSH', KEYS[1], ARGV[i + 1])
    redis.call('HSET', KEYS[2], ARGV[i], ARGV[i + 1])
end
while redis.call('LLEN', KEYS[1]) > tonumber(ARGV[1]) do
    local id = string.match(redis.call('LPOP', KEYS[1]), '"id":"([^"]+)"')
    if id then redis.call('HDEL', KEYS[2], id) end
end
return 0
"#;

/// KEYS letters, their index; ARGV ids.
const UNBURY: &str = r#"
for i = 1, #ARGV do
    local old = redis.call('HGET', KEYS[2], ARGV[i])
    if old then
        redis.call('LREM', KEYS[1], 0, old)
        redis.call('HDEL', KEYS[2], ARGV[i])
    end
end
return 0
"#;

/// KEYS marker, then all that is deleted if the marker is missing. Only one process finds it missing.
const START_OVER: &str = r#"
if not redis.call('SET', KEYS[1], '1', 'NX') then return 0 end
for i = 2, #KEYS do redis.call('DEL', KEYS[i]) end
return 1
"#;

/// Every script, with its hash.
#[derive(Debug)]
pub(super) struct Scripts {
    pub(super) push: Script,
    pub(super) take: Script,
    pub(super) settle: Script,
    pub(super) give_back: Script,
    pub(super) drop: Script,
    pub(super) bury: Script,
    pub(super) unbury: Script,
    pub(super) start_over: Script,
    pub(super) show: Script,
}

impl Scripts {
    pub(super) fn new() -> Self {
        Self {
            push: Script::new(&format!("{BULK}{ORDER}{PUSH}")),
            take: Script::new(&format!("{BULK}{TAKE}")),
            settle: Script::new(&format!("{BULK}{SETTLE}")),
            give_back: Script::new(&format!("{BULK}{ORDER}{RETURN}")),
            drop: Script::new(DROP),
            bury: Script::new(BURY),
            unbury: Script::new(UNBURY),
            start_over: Script::new(START_OVER),
            show: Script::new(SHOW),
        }
    }
}
