import { expect, test } from "bun:test";
import {
  ttlSecondsReader,
  memberListReader,
  dialAddressesReader,
  timeoutMsReader,
  seedAddressListReader,
} from "../../../src/cli/shared/values.ts";

test("a time has units, and is seconds without one", () => {
  const waits = ["5", "2.5", "0", "5s", "500ms", "1m30s", "1h", "61m", "-1", "5x", "."];
  expect(waits.map(timeoutMsReader.read)).toEqual([
    5000,
    2500,
    0,
    5000,
    500,
    90_000,
    3_600_000,
    null,
    null,
    null,
    null,
  ]);
  const leases = ["30", "30s", "1d", "1.5d", "1d12h", "0", "1500ms", "d"];
  expect(leases.map(ttlSecondsReader.read)).toEqual([30, 30, 86_400, 129_600, 129_600, null, null, null]);
});

test("an address may be a URL, also in a list", () => {
  expect(dialAddressesReader.read("http://a:1/, HTTPS://[::1]:2,b:3")).toEqual(["a:1", "[::1]:2", "b:3"]);
  expect(memberListReader.read("0=http://a:1")).toEqual([{ id: 0, address: "a:1" }]);
  expect(seedAddressListReader.read("http://a:1")).toEqual([{ id: null, address: "a:1" }]);
  for (const bad of ["ftp://a:1", "http://a", "http://a:1/2", "a:1/"])
    expect(dialAddressesReader.read(bad)).toBeNull();
});
