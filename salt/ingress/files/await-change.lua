-- Managed by Salt, salt/ingress/proxy.sls.
--
-- Traefik must notice a replaced task within 2 s, and can only poll, with a request for each service. So the action
-- `await_change` holds the first request of a poll back while the swarm is quiet.
local ENGINE = "unix@/run/docker.sock"
-- From omega.ingress.daemon. An update has no events between its start and its end, however long its pulls take.
local UPDATING = "/run/rpiomega-names/updating"
local MAX_WAIT = 10 -- seconds; the tasks of other nodes cause no events (moby#23827)
local QUIET = 60 -- seconds after an event, in which its tasks start or stop
-- The events of services, nodes and containers, but not those of health checks: {"event":["create",...]}
local FILTERS = "%7B%22event%22:[%22create%22,%22update%22,%22remove%22,%22start%22,%22die%22]%7D"

local function is_updating()
    local file = io.open(UPDATING)
    return file and file:close()
end

-- Returns at the first byte of a recent or new event, after any error, or after MAX_WAIT.
local function await_event()
    local engine = core.tcp()
    engine:settimeout(MAX_WAIT + 1)
    if not engine:connect(ENGINE) then
        return
    end
    local now = os.time()
    local request = "GET /events?since=%d&until=%d&filters=%s HTTP/1.0\r\n\r\n"
    engine:send(request:format(now - QUIET, now + MAX_WAIT, FILTERS))
    repeat
        local header = engine:receive("*l")
    until not header or header == ""
    engine:receive(1)
    engine:close()
end

core.register_action("await_change", {"http-req"}, function()
    if not is_updating() then
        await_event()
    end
end)
