"""Logs in with the Python package etcd3: see ../logins.ts."""

import sys

import etcd3
import grpc

port, user, password = sys.argv[1:]
files = {"ca_cert": "ca.crt", "cert_cert": "tls.crt", "cert_key": "tls.key"}
client = etcd3.client(port=port, user=user or None, password=password or None, timeout=60, **files)
revision = client.put("alice/python", "hello").header.revision
print(client.get("alice/python")[0].decode())
print(client.watch_once("alice/python", timeout=60, start_revision=revision).value.decode())
try:
    client.get("other")
except grpc.RpcError as error:
    print(error.details())
