import { expect, test } from "bun:test";
import {
  formatPeers,
  listenHosts,
  parseAddress,
  parseAddresses,
  parseHostAndPort,
  parsePeersOrBareIds,
  parsePeers,
} from "../../../src/base/config/peers.ts";

test("peers with IPv4 addresses, IPv6 addresses and names are read in any order", () => {
  const peers = parsePeers("7=db-2.Local:80, 0=10.0.0.1:9001 ,2=[FD00::2]:65535");
  expect(peers).toEqual([
    { id: 0, address: "10.0.0.1:9001" },
    { id: 2, address: "[fd00::2]:65535" },
    { id: 7, address: "db-2.local:80" },
  ]);
  expect(parsePeers(formatPeers(peers ?? []))).toEqual(peers);
});

test("I2: bad peers, and duplicate ids or addresses, are refused", () => {
  for (const text of [
    "",
    ",",
    "0",
    "0=",
    "=10.0.0.1:9001",
    "0=10.0.0.1",
    "0=10.0.0.1:0",
    "0=10.0.0.1:65536",
    "0=10.0.0.256:1",
    "0=fd00::1:9001",
    "0=[10.0.0.1]:9001",
    "0=[fd00::g]:9001",
    "0=0.0.0.0:9001",
    "0=[::]:9001",
    "-1=10.0.0.1:9001",
    "65535=10.0.0.1:9001",
    "1.5=10.0.0.1:9001",
    "01=10.0.0.1:9001",
    "0=10.0.0.1:9001,",
    "0=10.0.0.1:9001,0=10.0.0.2:9001",
    "0=10.0.0.1:9001,1=10.0.0.1:9001",
    "0=a b:9001",
    "0=a/b:9001",
  ]) {
    expect([text, parsePeers(text)]).toEqual([text, null]);
  }
});

test("I2: a server can listen on all addresses of the machine, but others cannot connect to that", () => {
  expect(parseHostAndPort("0.0.0.0:9001")).toEqual({ host: "0.0.0.0", port: 9001 });
  expect(parseHostAndPort("[::]:9001")).toEqual({ host: "::", port: 9001 });
  expect(parseAddress("0.0.0.0:9001")).toBeNull();
  expect(parseAddress("[::]:9001")).toBeNull();
});

test("members are peers, or ids alone whose addresses are in config.ini", () => {
  expect(parsePeersOrBareIds("2=h:1")).toEqual([{ id: 2, address: "h:1" }]);
  expect(parsePeersOrBareIds("1,0")).toEqual([
    { id: 0, address: "" },
    { id: 1, address: "" },
  ]);
  for (const text of ["", "0,0", "0,1=h:1"]) expect(parsePeersOrBareIds(text)).toBeNull();
});

test("a list of addresses names each once", () => {
  expect(parseAddresses("10.0.0.1:1,h:2")).toEqual(["10.0.0.1:1", "h:2"]);
  expect(parseAddresses("h:2,H:2")).toBeNull();
  expect(parseAddresses("h")).toBeNull();
});

test.each([
  ["192.0.2.1", ["192.0.2.1", "127.0.0.1", "::1"]],
  ["127.0.0.1", ["127.0.0.1", "::1"]],
  ["::1", ["::1", "127.0.0.1"]],
  ["localhost", ["127.0.0.1", "::1"]],
  ["0.0.0.0", ["0.0.0.0", "::1"]],
  ["::", ["::"]],
])("F2: a process with the address %s also listens on the loopback addresses", (address, hosts) => {
  expect(listenHosts(address)).toEqual(hosts);
});
