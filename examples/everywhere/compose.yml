# One task on each node, at home and in the cloud. Each answers HTTP with its node's name, on an overlay network.
#
#   on the workstation: cp -r examples/everywhere pillar/files/    (after mkdir -p pillar/files)
#   in the site file:   swarm: {stacks: {everywhere: {compose: everywhere/compose.yml}}}
#   then:               rpiomega apply; in any task, the name `web` resolves to all tasks, which listen on port 8000
version: "3.8"

services:
  web:
    image: python:3-slim
    stop_signal: SIGINT
    environment:
      NODE: "{{.Node.Hostname}}"
    command: sh -c 'mkdir -p /www && echo "$$NODE" > /www/index.html && exec python -m http.server -d /www 8000'
    deploy:
      mode: global
      endpoint_mode: dnsrr
      labels:
        rpiomega.remote: allow  # without this label, a service runs only at home
