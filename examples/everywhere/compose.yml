# One task on each node, at home and in the cloud. Each answers HTTP with its node's name, on an overlay network.
#
#   rpiomega deploy examples/everywhere/compose.yml
#
# In any task, the name `web` resolves to all tasks, which listen on port 8000.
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
