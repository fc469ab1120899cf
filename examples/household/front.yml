# The web service of the household (compose.yml). It has two replicas, so it becomes a Swarm stack.
#
#   NODES="192.168.1.10 192.168.1.11 192.168.1.12" rpiomega deploy examples/household/front.yml
name: front

services:
  web:
    image: python:3-slim
    configs: [{source: app, target: /app.py}]
    command: python /app.py web orders notes sensors inbox
    environment:
      NODES: ${NODES:?the addresses of the nodes}
    ports: ["8080:8000"]
    x-ingress: {name: household, port: 8000}
    deploy:
      replicas: 2

configs:
  app:
    file: ./app.py
