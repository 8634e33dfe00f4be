-- A script for wrk. REQUEST holds a path, a body and any number of headers, one per line. $KEY and $ID in them are
-- replaced in each request. The argument makes ids unique. With PAUSE_MS, a connection waits between its requests.
local path, body, header_lines = os.getenv("REQUEST"):match("(.-)\n(.-)\n(.*)")
local pause = tonumber(os.getenv("PAUSE_MS"))
local round, sent = "", 0

function init(arguments)
  round = arguments[1]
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
  sent = sent + 1
  local values, headers = { KEY = "k" .. sent % 512, ID = string.format("m%s-%08d", round, sent) }, {}
  for name, value in pairs(header_templates) do headers[name] = value(values) end
  return wrk.format("POST", path(values), headers, body(values))
end

function done(_, latency)
  print(string.format("percentiles %f %f", latency:percentile(50) / 1000, latency:percentile(99) / 1000))
end
