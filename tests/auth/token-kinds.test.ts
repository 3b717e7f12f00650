import { expect, test } from "bun:test";
import { createHmac, generateKeyPairSync } from "node:crypto";
import { join } from "node:path";
import { loadJwtKeys } from "../../src/auth/jwt.ts";
import { Tokens, type TokenOptions } from "../../src/auth/tokens.ts";
import type { JwtSettings } from "../../src/base/config/token-kind.ts";
import { temporaryDirectory } from "../cli/temporary-directory.ts";
import { authCommand } from "../engine/kv/auth/auth-arbitrary.ts";
import { applyAll, machineAfter } from "../engine/kv/machines.ts";

const INVALID = "invalid auth token";

function cluster(options: TokenOptions, tokenKey = "k") {
  const machine = machineAfter([
    authCommand({ kind: "addUser", user: "root", passwordHash: "h" }),
    authCommand({ kind: "grantRole", user: "root", role: "root" }),
    authCommand({ kind: "enable", tokenKey }),
  ]);
  const time = { nowMs: 0 };
  return { machine, time, tokens: new Tokens(machine, () => time.nowMs, 10_000, options) };
}

async function keysOf(
  method: JwtSettings["method"],
  privateKey: string | null,
  publicKey: string | null = null,
) {
  await using directory = await temporaryDirectory();
  const written = async (name: string, text: string | null) => {
    if (text !== null) await Bun.write(join(directory.path, name), text);
    return text === null ? null : join(directory.path, name);
  };
  const paths = {
    privateKeyPath: await written("key", privateKey),
    publicKeyPath: await written("pub", publicKey),
  };
  return await loadJwtKeys({ kind: "jwt", method, lifetimeMs: 0, ...paths });
}

const RSA = generateKeyPairSync("rsa", { modulusLength: 2048 });
const RSA_KEY = RSA.privateKey.export({ type: "pkcs1", format: "pem" }).toString();
const RSA_PUBLIC = RSA.publicKey.export({ type: "spki", format: "pem" }).toString();
const EC_KEY = generateKeyPairSync("ec", { namedCurve: "P-256" })
  .privateKey.export({ type: "sec1", format: "pem" })
  .toString();
const ED_KEY = generateKeyPairSync("ed25519").privateKey.export({ type: "pkcs8", format: "pem" }).toString();

function hmacToken(claims: object, secret: string, alg = "HS256"): string {
  const content = [{ alg, typ: "JWT" }, claims]
    .map((part) => Buffer.from(JSON.stringify(part)).toString("base64url"))
    .join(".");
  return `${content}.${alg === "none" ? "" : createHmac("sha256", secret).update(content).digest("base64url")}`;
}

test("a token lives while it is used, among however many others", () => {
  const { tokens, time } = cluster({});
  const [used, idle] = [tokens.issue("root", 2), (time.nowMs++, tokens.issue("root", 2))];
  for (; time.nowMs < 30_000; time.nowMs += 10) {
    if (time.nowMs > 1) tokens.userForToken(tokens.issue("root", 2));
    if (time.nowMs % 9000 === 1) expect(tokens.userForToken(used)).toBe("root");
  }
  expect(() => tokens.userForToken(idle)).toThrow(INVALID);
  time.nowMs += 10_000;
  expect(() => tokens.userForToken(used)).toThrow(INVALID);
});

test.each([
  ["RS256", RSA_KEY],
  ["PS512", RSA_KEY],
  ["ES256", EC_KEY],
  ["EdDSA", ED_KEY],
  ["HS256", "secret\n"],
] as const)(
  "a JWT with %s has etcd's claims, and ends in time and in another cluster",
  async (method, key) => {
    const jwt = await keysOf(method, key);
    const { tokens, time } = cluster({ jwt });
    const token = tokens.issue("root", 2);
    const claims = JSON.parse(Buffer.from(token.split(".")[1] ?? "", "base64url").toString());
    expect([tokens.userForToken(token), claims]).toMatchObject([
      "root",
      { username: "root", revision: 2, exp: 10 },
    ]);
    expect(() => cluster({ jwt }, "restored").tokens.userForToken(token)).toThrow(INVALID);
    time.nowMs = 10_000;
    expect(() => tokens.userForToken(token)).toThrow(INVALID);
  },
);

test("a JWT of another program with the key is valid until the password changes", async () => {
  const { tokens, machine } = cluster({ jwt: await keysOf("HS256", "secret") });
  const claims = { username: "root", revision: machine.auth.revision };
  expect(tokens.userForToken(hmacToken(claims, "secret"))).toBe("root");
  const wrong = [
    hmacToken(claims, "other"),
    hmacToken(claims, "", "none"),
    hmacToken({ ...claims, username: "x" }, "secret"),
    "",
    cluster({}).tokens.issue("root", 2),
  ];
  for (const token of wrong) expect(() => tokens.userForToken(token)).toThrow(INVALID);
  applyAll(machine, [authCommand({ kind: "setPassword", user: "root", passwordHash: "i" })]);
  expect(() => tokens.userForToken(hmacToken(claims, "secret"))).toThrow(INVALID);
});

test("a member with only the public key checks tokens, by its method alone, and issues none", async () => {
  const { tokens } = cluster({ jwt: await keysOf("RS256", null, RSA_PUBLIC) });
  const signer = cluster({ jwt: await keysOf("RS256", RSA_KEY, RSA_PUBLIC) }).tokens;
  expect(tokens.userForToken(signer.issue("root", 2))).toBe("root");
  expect(() => tokens.userForToken(hmacToken({ username: "root", revision: 9 }, RSA_PUBLIC))).toThrow(
    INVALID,
  );
  expect(() => tokens.issue("root", 2)).toThrow("verify-only");
});

test.each([
  ["ES256", RSA_KEY, null],
  ["RS256", "no key", null],
  ["ES256", EC_KEY, RSA_PUBLIC],
] as const)("keys that do not fit %s or each other stop the start", async (method, key, publicKey) => {
  await expect(keysOf(method, key, publicKey)).rejects.toThrow(`for tokens with ${method}`);
});
