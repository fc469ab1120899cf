"""Appends the messages of a topic to /data/messages.log, and acknowledges each only then. MQTT 3.1.1, short packets."""

import os
import socket
import time

CONNECT, CONNACK, PUBLISH, PUBACK, SUBSCRIBE = 0x10, 0x20, 0x30, 0x40, 0x82
AT_LEAST_ONCE = 1
TOPIC = "home/log"


def text(value):
    return len(value).to_bytes(2, "big") + value.encode()


def send(stream, kind, body):
    stream.write(bytes([kind, len(body)]) + body)
    stream.flush()


def receive(stream):
    """Return the type and the body of the next packet."""
    header = stream.read(2)
    if len(header) < 2:
        raise ConnectionError("the broker has closed the connection")
    return header[0] & 0xF0, stream.read(header[1])


def log_in(stream, client, password):
    """Open the persistent session of `client`, without a keep-alive."""
    send(stream, CONNECT, text("MQTT") + b"\x04\xc0\0\0" + text(client) + text("home") + text(password))
    kind, body = receive(stream)
    if kind != CONNACK or body[1]:
        raise ConnectionError(f"the broker has refused the login: {body}")


def store_messages(stream, log):
    log_in(stream, "logger", os.environ["MQTT_PASSWORD"])
    send(stream, SUBSCRIBE, b"\0\1" + text(TOPIC) + bytes([AT_LEAST_ONCE]))
    start = len(text(TOPIC))
    while True:
        kind, body = receive(stream)
        if kind == PUBLISH:
            log.write(body[start + 2 :] + b"\n")
            os.fsync(log.fileno())
            send(stream, PUBACK, body[start : start + 2])
        else:
            print("subscribed")


def main():
    with open("/data/messages.log", "ab", buffering=0) as log:
        while True:
            try:
                with socket.create_connection((os.environ["MQTT_HOST"], 1883)) as broker:
                    store_messages(broker.makefile("rwb"), log)
            except OSError as error:
                print(error)
                time.sleep(1)


if __name__ == "__main__":
    main()
