-- A script for wrk, with one thread. REQUEST holds a path, a body and any number of headers, one per line. $KEY and $ID
-- in them are replaced in each request. Every response's body must match the pattern RESPONSE. With PAUSE_MS, a
-- connection waits between its requests.
--
-- The arguments are a prefix that makes ids unique, the number of connections, and the seconds for which they send.
-- wrk's own duration would abandon the requests in progress, which costs a slow server more than a fast one. So the
-- script ends the run itself, when every connection has its last response.
local ffi = require("ffi")
ffi.cdef([[
  typedef struct { long seconds, nanoseconds; } timespec;
  int clock_gettime(int clock, timespec *time);
  int getpid(void);
  int kill(int pid, int signal);
]])
local CLOCK_MONOTONIC = 1
local SIGINT = 2

local path, body, header_lines = os.getenv("REQUEST"):match("(.-)\n(.-)\n(.*)")
local expected = os.getenv("RESPONSE")
local pause = tonumber(os.getenv("PAUSE_MS"))
local time = ffi.new("timespec")
local sent = 0
local prefix, active, deadline

local function now()
  ffi.C.clock_gettime(CLOCK_MONOTONIC, time)
  return tonumber(time.seconds) + tonumber(time.nanoseconds) / 1e9
end

function init(arguments)
  prefix = arguments[1]
  active = tonumber(arguments[2])
  deadline = now() + tonumber(arguments[3])
end

if pause > 0 then
  function delay()
    return pause
  end
end

-- Splits a template once, so that the load generator takes little CPU from the server.
local function compile(template)
  local names = {}
  local format = template:gsub("%$(%u+)", function(name)
    names[#names + 1] = name
    return "%s"
  end)
  return function(values)
    local ordered = {}
    for index, name in ipairs(names) do ordered[index] = values[name] end
    return format:format(unpack(ordered))
  end
end

path, body = compile(path), compile(body)
local header_templates = {}
for name, value in header_lines:gmatch("([^\n:]+): ([^\n]*)") do header_templates[name] = compile(value) end

function request()
  if now() >= deadline then
    active = active - 1
    if active == 0 then
      wrk.thread:stop()
      ffi.C.kill(ffi.C.getpid(), SIGINT)
    end
    -- The connection writes nothing, and so stays idle.
    return ""
  end
  sent = sent + 1
  local values, headers = { KEY = "k" .. sent % 512, ID = string.format("m%s-%08d", prefix, sent) }, {}
  for name, value in pairs(header_templates) do headers[name] = value(values) end
  return wrk.format("POST", path(values), headers, body(values))
end

function response(status, _, text)
  if status >= 300 or not text:find(expected) then
    print(string.format("unexpected response with status %d: %s", status, text))
    os.exit(1)
  end
end

function done(summary, latency)
  local p50 = latency:percentile(50) / 1000
  local p99 = latency:percentile(99) / 1000
  print(string.format("result %d %f %f", summary.requests, p50, p99))
end
