import { describe, expect, test } from "bun:test";
import { homedir } from "node:os";
import { join } from "node:path";
import { RaftKvError } from "../../../src/base/errors.ts";
import { loadConfig, parseConfig, serverAddress, serverPort } from "../../../src/base/config/config.ts";
import { DEFAULTS, file } from "./sample-config.ts";

/** Returns the message of the error that the text causes. */
function refusal(text: string): string {
  try {
    parseConfig(text, "some/config.ini");
  } catch (error) {
    if (error instanceof RaftKvError && error.code === "invalidArgument") return error.message;
    throw error;
  }
  throw new Error("it was accepted");
}

describe("a valid file", () => {
  test("with only the six original keys means the defaults", () => {
    expect(parseConfig(file(), "config.ini")).toEqual(DEFAULTS);
  });

  test("may lack any key, which then has its default", () => {
    for (const key of ["base_port", "base_source_port", "max_workers", "persistent_state_path", "active"]) {
      expect(parseConfig(file({ [key]: undefined }), "config.ini")).toEqual(DEFAULTS);
    }
    expect(parseConfig("[Servers]\nbase_port = 7001", "config.ini")).toEqual({ ...DEFAULTS, basePort: 7001 });
  });

  test.each([
    "[FrontEnd]\nport = 8002",
    "[FrontEnd] port = 8002",
    "[frontend]\nPORT=8002",
    "[FRONTEND]\nPort: 8002",
    '[FrontEnd]\nport = "8002" ; quoted',
  ])("may be just %p", (text) => {
    expect(parseConfig(text, "config.ini")).toEqual({
      ...DEFAULTS,
      frontEnd: { ...DEFAULTS.frontEnd, port: 8002 },
    });
  });

  test("may have words in any case, but paths keep theirs", () => {
    const more =
      "[log]\nlevel = WARN\n[tls]\nmode = Optional\nclient_auth = False\ninsecure = yes\n[raft]\nTICK_MS = 25";
    const text = file({ base_address: "LocalHost", persistent_state_path: "Memory" }, more);
    expect(parseConfig(text, "config.ini")).toMatchObject({
      baseAddress: "localhost",
      stateDirectory: "Memory",
      logLevel: "warn",
      tls: { allowsPlaintext: true, needsClientCertificate: false, allowsInsecureRemoteAccess: true },
      raft: { tickMs: 25, heartbeatMs: 75 },
    });
  });

  test.each(["~", "$HOME", "${HOME}"])("may begin a path with %s, the home directory", (home) => {
    const more = `[TLS]\ncert = ${home}/a.crt\nkey = a~/a.key\nca = ./~/ca.crt`;
    expect(parseConfig(file({ persistent_state_path: `${home}/state` }, more), "config.ini")).toMatchObject({
      stateDirectory: `${homedir()}/state`,
      tls: { clientPortFiles: { cert: `${homedir()}/a.crt`, key: "a~/a.key", ca: "./~/ca.crt" } },
    });
  });

  test("that comes with the program means the defaults", async () => {
    expect(await loadConfig(join(import.meta.dir, "../../../config.ini"))).toEqual(DEFAULTS);
  });

  test("sets every key", () => {
    const more = `
      [Raft]
      tick_ms = 5
      heartbeat_ms = 25
      election_timeout_min_ms = 500
      election_timeout_max_ms = 1000
      [Limits]
      quota_backend_bytes = 8
      max_index_bytes = 9
      max_key_bytes = 65536
      max_value_bytes = 4194304
      max_pending_proposals = 1
      max_pending_bytes = 5000000
      [Snapshot]
      entries = 500
      bytes = 65536
      keep_entries = 0
      transfer_bytes_per_second = 65536
      [FrontEnd]
      port = 65535
      request_timeout_ms = 1
      [Auth]
      token_lifetime_ms = 7000
      [History]
      auto_compaction_mode = Revision
      auto_compaction_retention = 7
      revisions = 5
      bytes = 6
      [TLS]
      cert = a.crt
      key = a.key
      ca = /ca a.crt
      client_auth = false
      peer_cert = b.crt
      peer_key = b.key
      peer_ca = b-ca.crt
      mode = optional
      allow_weak_certificates = true
      [Log]
      level = debug`;
    const six = {
      base_address: "::1",
      base_port: "1",
      base_source_port: "2",
      persistent_state_path: "/x y",
      active: "7, 0",
    };
    expect(parseConfig(file(six, more), "config.ini")).toEqual({
      baseAddress: "::1",
      basePort: 1,
      stateDirectory: "/x y",
      seedServerIds: [7, 0],
      raft: { tickMs: 5, heartbeatMs: 25, electionTimeoutMinMs: 500, electionTimeoutMaxMs: 1000 },
      limits: {
        maxKeyBytes: 65_536,
        maxValueBytes: 4_194_304,
        maxPendingProposals: 1,
        maxPendingBytes: 5_000_000,
      },
      snapshot: {
        entries: 500,
        bytes: 65_536,
        keepEntries: 0,
        keepsEntriesWhenIdle: false,
        transferBytesPerSecond: 65_536,
      },
      history: { revisions: 5, bytes: 6 },
      retention: { mode: "revision", revisions: 7 },
      space: { quotaBytes: 8, maxIndexBytes: 9 },
      corruptionCheckIntervalMs: 300_000,
      tracksUsageStatistics: true,
      slowCallThresholds: { callMs: 300, applyMs: 100 },
      tokenLifetimeMs: 7000,
      frontEnd: { port: 65_535, requestTimeoutMs: 1 },
      tls: {
        clientPortFiles: { cert: "a.crt", key: "a.key", ca: "/ca a.crt" },
        peerFiles: { cert: "b.crt", key: "b.key", ca: "b-ca.crt" },
        needsClientCertificate: false,
        allowsPlaintext: true,
        allowsInsecureRemoteAccess: false,
        allowsWeakCertificates: true,
      },
      logLevel: "debug",
    });
  });

  test('with the state path "memory" means the default directory', () => {
    expect(parseConfig(file({ persistent_state_path: "memory" }), "config.ini").stateDirectory).toBe(
      "raft_state",
    );
  });

  test("has the same certificate for clients and servers unless it names two", () => {
    const files = { cert: "a.crt", key: "a.key", ca: "ca.crt" };
    const { tls } = parseConfig(file({}, "[TLS]\ncert = a.crt\nkey = a.key\nca = ca.crt"), "config.ini");
    expect(tls).toEqual({
      clientPortFiles: files,
      peerFiles: files,
      needsClientCertificate: true,
      allowsPlaintext: false,
      allowsInsecureRemoteAccess: false,
      allowsWeakCertificates: false,
    });
  });

  test("may hold an IPv4 address, an IPv6 address or localhost", () => {
    for (const address of ["10.0.0.1", "0.0.0.0", "::1", "2001:db8::1", "::ffff:127.0.0.1", "localhost"]) {
      expect(parseConfig(file({ base_address: address }), "config.ini").baseAddress).toBe(address);
    }
  });
});

describe("a server's address", () => {
  test("is the base address and the base port plus the id", () => {
    const config = parseConfig(file({ base_port: "9101" }), "config.ini");
    expect(serverPort(config, 3)).toBe(9104);
    expect(serverAddress(config, 3)).toBe("127.0.0.1:9104");
    expect(serverAddress(parseConfig(file({ base_address: "localhost" }), "config.ini"), 0)).toBe(
      "localhost:9001",
    );
  });

  test("is one that a certificate can have, if the server listens on all addresses", () => {
    expect(serverAddress(parseConfig(file({ base_address: "0.0.0.0" }), "config.ini"), 0)).toBe(
      "127.0.0.1:9001",
    );
  });

  test("has brackets around an IPv6 address", () => {
    expect(serverAddress(parseConfig(file({ base_address: "::1" }), "config.ini"), 0)).toBe("[::1]:9001");
  });
});

describe("a bad value", () => {
  test("the line names the file, the section, the key, the value and what was expected", () => {
    expect(refusal(file({ base_port: "90o1" }))).toBe(
      'some/config.ini: [Servers] base_port = "90o1": expected an integer from 1 to 65535',
    );
  });

  test.each(["base_port", "base_source_port"])("%s is a port", (key) => {
    for (const value of [
      "",
      "0",
      "65536",
      "-1",
      "+1",
      "1.5",
      "1e3",
      "0x1F",
      "09001",
      "9001 9002",
      "true",
      "NaN",
    ]) {
      expect(refusal(file({ [key]: value }))).toStartWith(
        `some/config.ini: [Servers] ${key} = "${value}": expected an integer from 1 to 65535`,
      );
    }
  });

  test.each(["", "0", "-1", "ten", "1.5"])("max_workers is not %p", (value) => {
    expect(refusal(file({ max_workers: value }))).toContain(
      `[Servers] max_workers = "${value}": expected an integer`,
    );
  });

  test.each([
    "",
    ",",
    "0,",
    "0,,1",
    "0 1",
    "0,0",
    "0,1,0",
    "-1",
    "a",
    "1.5",
    "01",
    "65535",
    "99999999999999999999",
  ])("active is not %p", (value) => {
    expect(refusal(file({ active: value }))).toStartWith(
      `some/config.ini: [Servers] active = "${value}": expected distinct ids`,
    );
  });

  test.each([
    "",
    "[::1]",
    "127.0.0",
    "127.0.0.256",
    "1",
    "example.org",
    "127.0.0.1:9001",
    "http://127.0.0.1",
  ])("base_address is not %p", (value) => {
    expect(refusal(file({ base_address: value }))).toStartWith(
      `some/config.ini: [Global] base_address = "${value}": expected an IPv4 address`,
    );
  });

  test("persistent_state_path is not empty, half quoted, with control characters or a variable", () => {
    for (const value of ["", '"raft_state', "a\u0007b", "~alice/state", "$DATA/state"]) {
      expect(refusal(file({ persistent_state_path: value }))).toContain(
        ": expected the path of a directory, without quotes",
      );
    }
  });

  test("a certificate without its key or the CAs is refused", () => {
    expect(refusal(file({}, "[TLS]\ncert = a.crt\nca = ca.crt"))).toBe(
      'some/config.ini: [TLS] key = "": expected a path, because cert, key, ca belong together',
    );
    expect(refusal(file({}, "[TLS]\npeer_key = a.key"))).toBe(
      'some/config.ini: [TLS] peer_cert = "": expected a path, because peer_cert, peer_key, peer_ca belong together',
    );
  });

  test("an unknown key or section is refused", () => {
    expect(refusal(file({}, "[Raft]\ntick = 1"))).toBe(
      'some/config.ini: [Raft] tick = "1": expected one of the keys ' +
        "tick_ms, heartbeat_ms, election_timeout_min_ms, election_timeout_max_ms, corrupt_check_ms",
    );
    const sections =
      "[Global], [Servers], [FrontEnd], [Raft], [Limits], [Snapshot], [History], [TLS], [Auth], [Log]";
    for (const [lines, place] of [
      ["[rafts]\ntick_ms = 10", '[rafts] tick_ms = "10"'],
      ["[Log.x]\nlevel = info", '[Log.x] level = "info"'],
      ["[__proto__]\nlevel = info", '[__proto__] level = "info"'],
    ] as const) {
      expect(refusal(file({}, lines))).toBe(
        `some/config.ini: ${place}: expected a key in one of ${sections}`,
      );
    }
    expect(refusal(`base_port = 1\n${file()}`)).toBe(
      `some/config.ini: base_port = "1": expected a key in one of ${sections}`,
    );
    expect(refusal(file({}, "active[] = 1"))).toContain(
      '[Servers] active[] = "1": expected one of the keys ',
    );
    expect(refusal(file({}, "__proto__ = 1"))).toContain(
      '[Servers] __proto__ = "1": expected one of the keys ',
    );
  });

  test("a key that appears twice is refused", () => {
    expect(refusal(file({}, "base_port = 9002"))).toBe(
      'some/config.ini: [Servers] base_port = "9002": expected every key once',
    );
    expect(refusal(file({}, "[servers]\nBase_Port = 9002"))).toEndWith("expected every key once");
  });

  test.each([
    ["Raft", "tick_ms", "0"],
    ["Raft", "tick_ms", "7"],
    ["Raft", "heartbeat_ms", "101"],
    ["Raft", "heartbeat_ms", "55"],
    ["Raft", "heartbeat_ms", "30"],
    ["Raft", "election_timeout_min_ms", "100"],
    ["Raft", "election_timeout_min_ms", "50"],
    ["Raft", "election_timeout_min_ms", "300"],
    ["Raft", "election_timeout_max_ms", "150"],
    ["Raft", "election_timeout_max_ms", "305"],
    ["Limits", "max_key_bytes", "65537"],
    ["Limits", "max_value_bytes", "4194305"],
    ["Limits", "max_pending_proposals", "0"],
    ["Limits", "max_pending_bytes", "1048576"],
    ["FrontEnd", "port", "65536"],
    ["FrontEnd", "request_timeout_ms", "0"],
    ["Log", "level", "loud"],
    ["TLS", "insecure", "maybe"],
    ["Log", "level", ""],
  ])("[%s] %s is not %p", (section, key, value) => {
    const message = refusal(file({}, `[${section}]\n${key} = ${value}`));
    expect(message).toStartWith(`some/config.ini: [${section}] `);
    expect(message).toContain(key);
    expect(message).toContain(value);
    expect(message).toContain(": expected ");
  });
});

describe("ports that collide", () => {
  test("an active server has no port above 65535", () => {
    expect(parseConfig(file({ base_port: "65531" }), "config.ini").basePort).toBe(65_531);
    expect(refusal(file({ base_port: "65532" }))).toBe(
      'some/config.ini: [Servers] base_port = "65532": ' +
        "expected at most 65531, so that every id in active (0,1,2,3,4) has a port",
    );
  });

  test("no server has the frontend's port", () => {
    for (const base of ["7997", "8000", "8001"]) {
      expect(refusal(file({ base_port: base }))).toStartWith(
        `some/config.ini: [Servers] base_port = "${base}": expected`,
      );
    }
    expect(refusal(file({ base_port: "8001", active: "3" }))).toContain("that leaves 8001 to the frontend");
    expect(refusal(file({}, "[FrontEnd]\nport = 9003"))).toContain("that leaves 9003 to the frontend");
    expect(parseConfig(file({ base_port: "8000", active: "0,2" }), "config.ini").basePort).toBe(8000);
  });

  test("the source port is not one of the frontend or a server", () => {
    for (const value of ["9001", "9005", "8001"]) {
      expect(refusal(file({ base_source_port: value }))).toBe(
        `some/config.ini: [Servers] base_source_port = "${value}": ` +
          "expected a port that neither the frontend nor an active server has",
      );
    }
    expect(refusal(file({ base_source_port: "9001", active: "3" }))).toContain("base_source_port");
  });
});

test("a quiet server keeps its log if keep_entries is raised", () => {
  const { snapshot } = parseConfig(file({}, "[Snapshot]\nkeep_entries = 4097"), "config.ini");
  expect(snapshot.keepsEntriesWhenIdle).toBeTrue();
});
