-- A script for wrk. REQUEST holds four lines: path, header name, header value and body. The argument makes ids unique.
local path, header, value, body = os.getenv("REQUEST"):match("(.-)\n(.-)\n(.-)\n(.*)")
local round, sent = "", 0

function init(arguments)
  round = arguments[1]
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

path, value, body = compile(path), compile(value), compile(body)

function request()
  sent = sent + 1
  local values = { KEY = "k" .. sent % 512, ID = string.format("m%s-%08d", round, sent) }
  local headers = { ["content-type"] = "application/json", [header] = value(values) }
  return wrk.format("POST", path(values), headers, body(values))
end

function done(_, latency)
  print(string.format("percentiles %f %f", latency:percentile(50) / 1000, latency:percentile(99) / 1000))
end
