import { expect, test } from "bun:test";
import { callWithLoginRetry } from "../../../src/client/core/direct.ts";
import { LoginManager, type Account } from "../../../src/client/core/login.ts";
import { GrpcError, STATUS } from "../../../src/net/grpc/status.ts";
import { errorOfStatus } from "../../../src/net/rpc-client.ts";
import { etcdError } from "../../../src/net/wire/etcd-errors.ts";

const NEEDS_ROOT = new GrpcError(STATUS.permissionDenied, "needs the user root");
const NO_USER = etcdError("user name is empty");
const BAD_TOKEN = etcdError("invalid auth token");

/** How a login with each of these passwords fails. Any other password becomes the token. */
const FAILURES: Readonly<Record<string, GrpcError>> = {
  wrong: etcdError("authentication failed, invalid user ID or password"),
  leaderless: etcdError("no leader"),
  off: etcdError("authentication is not enabled"),
};

function setUp(...passwords: string[]) {
  const time = { ms: 0 };
  const login = new LoginManager(async () => passwords.map((password) => ({ name: "u", password })), {
    nowMs: () => time.ms,
  });
  /** Makes a call whose first attempts are refused. Resolves to all that was sent, and the outcome. */
  const call = async (...refusals: GrpcError[]): Promise<string> => {
    const sent: string[] = [];
    const answer = async (token: string, refusal: GrpcError | undefined) => {
      sent.push(token);
      if (refusal !== undefined) throw errorOfStatus("a", refusal, false);
      return { token };
    };
    const authenticate = ({ password }: Account) => answer(password, FAILURES[password]);
    const [{ status }] = await Promise.allSettled([
      callWithLoginRetry(() => answer("call", refusals.shift()), login, authenticate),
    ]);
    return [...sent, status].join(" ");
  };
  return { login, call, time, passwords };
}

test.each([
  [["wrong", "right"], "call wrong right call fulfilled"],
  [["leaderless", "right"], "call leaderless rejected"],
  [["off", "right"], "call off call fulfilled"],
  [[], "call rejected"],
])("with the passwords %p: %s", async (passwords, sent) => {
  expect(await setUp(...passwords).call(NO_USER)).toBe(sent);
});

test("a call that stays with its member is not sent again after a timeout", async () => {
  expect(await setUp("right").call(etcdError("request timed out"))).toBe("call rejected");
});

test("denials cause one login in a second, and an invalid token one at once", async () => {
  const { call, time } = setUp("right");
  expect(await call(NEEDS_ROOT, NEEDS_ROOT)).toBe("call right call rejected");
  time.ms = 999;
  expect(await call(NEEDS_ROOT)).toBe("call rejected");
  expect(await call(BAD_TOKEN)).toBe("call right call fulfilled");
  time.ms = 1000;
  expect(await call(NEEDS_ROOT)).toBe("call right call fulfilled");
});

test.each(["off", "leaderless"])("a login that was %s does not delay the next one", async (password) => {
  const { call, passwords } = setUp(password);
  await call(NEEDS_ROOT);
  passwords[0] = "right";
  expect(await call(NEEDS_ROOT)).toBe("call right call fulfilled");
});

test("a failed login keeps a valid token, and a user never falls back to the secret while rights count", async () => {
  const { login, call, passwords } = setUp();
  const credentials = login.credentialsProvider(() => [["secret", "root"]]);
  const after = async (password: string, refusal: GrpcError): Promise<string> => {
    passwords[0] = password;
    await call(refusal);
    return String(credentials("a"));
  };
  expect(await after("right", NO_USER)).toBe("token,right");
  expect(await after("leaderless", NEEDS_ROOT)).toBe("token,right");
  expect(await after("wrong", BAD_TOKEN)).toBe("");
  expect(await after("off", NO_USER)).toBe("secret,root");
});

test("a call with only a certificate is sent again if etcd's users have changed while it ran", async () => {
  const old = new GrpcError(STATUS.invalidArgument, "etcdserver: revision of auth store is old");
  expect(await setUp().call(old)).toBe("call call fulfilled");
  expect(await setUp().call(old, old, old, old)).toBe("call call call call rejected");
  expect(await setUp("right").call(old)).toBe("call right call fulfilled");
  const answers = [() => Promise.reject(errorOfStatus("a", old, false))];
  const send = async (): Promise<string> => answers.pop()?.() ?? "ok";
  expect(await callWithLoginRetry(send, null, () => expect.unreachable())).toBe("ok");
});
