import { expect, spyOn, test } from "bun:test";
import type { Clock } from "../../src/base/clock.ts";
import { PasswordService } from "../../src/auth/passwords.ts";
import { longTest } from "../long-test.ts";

const HERE = "10.0.0.1";
const ELSEWHERE = "10.0.0.2";

/** Its timers wait until `run` is called. */
class StoppedClock implements Clock {
  readonly timers: (() => void)[] = [];

  nowMs(): number {
    return 0;
  }

  setTimer(_delayMs: number, action: () => void): { readonly cancel: () => void } {
    this.timers.push(action);
    return { cancel: () => {} };
  }

  defer(action: () => void): void {
    setImmediate(action);
  }

  run(): void {
    for (const action of this.timers.splice(0)) action();
  }
}

longTest("only the password of a hash is correct, and no password of a missing user", async () => {
  const passwords = new PasswordService(new StoppedClock(), "k");
  const hash = await passwords.hash("p\xc3\xb6");
  expect(hash).not.toContain("p\xc3\xb6");
  const attempts = [
    passwords.verifyPassword("a", "p\xc3\xb6", hash, HERE),
    passwords.verifyPassword("b", "p", hash, HERE),
    passwords.verifyPassword("c", "", hash, HERE),
    passwords.verifyPassword("d", "p", null, HERE),
    passwords.verifyPassword("e", "", null, HERE),
  ];
  expect(await Promise.all(attempts)).toEqual([true, false, false, false, false]);
});

longTest("after a wrong password, only attempts for the same user wait", async () => {
  const clock = new StoppedClock();
  const passwords = new PasswordService(clock, "k");
  const hash = await passwords.hash("right");
  expect(await passwords.verifyPassword("ann", "wrong", hash, HERE)).toBe(false);
  let isAnswered = false;
  const next = passwords.verifyPassword("ann", "right", hash, HERE).finally(() => (isAnswered = true));
  expect(await passwords.verifyPassword("bob", "wrong", hash, HERE)).toBe(false);
  expect(isAnswered).toBe(false);
  clock.run();
  expect(await next).toBe(true);
});

longTest("a user who has logged in before does not wait for those who guess", async () => {
  const passwords = new PasswordService(new StoppedClock(), "k");
  const hash = await passwords.hash("right");
  expect(await passwords.verifyPassword("ann", "right", hash, HERE)).toBe(true);
  expect(await passwords.verifyPassword("ann", "wrong", hash, HERE)).toBe(false);
  expect(await passwords.verifyPassword("ann", "right", hash, HERE)).toBe(true);
});

test("a thousand clients with the same password wait for one hash, and few guesses wait", async () => {
  const passwords = new PasswordService(new StoppedClock(), "k");
  const hash = await passwords.hash("right");
  const clients = Array.from({ length: 1000 }, () => passwords.verifyPassword("ann", "right", hash, HERE));
  const guesses = Array.from({ length: 10 }, (_, n) => passwords.verifyPassword("bob", `${n}`, hash, HERE));
  const refused = guesses.slice(-5).map((guess) => guess.catch((error: Error) => error.message));
  expect(new Set(await Promise.all(clients))).toEqual(new Set([true]));
  expect(new Set(await Promise.all(refused))).toEqual(new Set(["etcdserver: too many requests"]));
});

test("a client that guesses too fast learns nothing from the right password, which works from another address", async () => {
  const passwords = new PasswordService(new StoppedClock(), "k");
  const hash = await passwords.hash("right");
  await passwords.verifyPassword("ann", "right", hash, HERE);
  for (let n = 0; n < 5; n += 1) void passwords.verifyPassword("ann", `${n}`, hash, ELSEWHERE);
  await expect(passwords.verifyPassword("ann", "right", hash, ELSEWHERE)).rejects.toThrow(
    "too many requests",
  );
  expect(await passwords.verifyPassword("ann", "right", hash, HERE)).toBe(true);
});

test("guesses from many addresses each take a slow hash, also the right one", async () => {
  const passwords = new PasswordService(new StoppedClock(), "k");
  using verify = spyOn(Bun.password, "verify").mockImplementation(async (given) => `${given}` === "right");
  await passwords.verifyPassword("ann", "right", "hash", HERE);
  for (let n = 0; n < 10; n += 1) await passwords.verifyPassword("ann", `${n}`, "hash", `10.0.1.${n}`);
  verify.mockClear();
  expect(await passwords.verifyPassword("ann", "right", "hash", ELSEWHERE)).toBe(true);
  expect(verify).toHaveBeenCalledTimes(1);
});

test("guesses for many users from one address delay a login from another by one hash", async () => {
  const passwords = new PasswordService(new StoppedClock(), "k");
  using verify = spyOn(Bun.password, "verify").mockResolvedValue(false);
  const guesses = Array.from({ length: 200 }, (_, n) =>
    passwords.verifyPassword(`${n}`, "x", null, ELSEWHERE),
  );
  await Promise.allSettled([...guesses, passwords.verifyPassword("ann", "right", "hers", HERE)]);
  expect(verify.mock.calls.findIndex(([, hash]) => hash === "hers")).toBe(1);
});

longTest("a missing user costs the same hash and the same pause as a wrong password", async () => {
  const costs: unknown[] = [];
  for (const exists of [true, false]) {
    const clock = new StoppedClock();
    const passwords = new PasswordService(clock, "k");
    using verify = spyOn(Bun.password, "verify");
    await passwords.verifyPassword("ann", "wrong", exists ? await passwords.hash("right") : null, HERE);
    await Bun.sleep(0);
    costs.push([verify.mock.calls.map(([, hash]) => `${hash}`.split("$", 3).join(" ")), clock.timers.length]);
  }
  const cost = [[" 2b 10"], 1];
  expect(costs).toEqual([cost, cost]);
});

longTest(
  "a password of up to 72 bytes gets a hash that etcd can check, and every byte of a longer one counts",
  async () => {
    const passwords = new PasswordService(new StoppedClock(), "k");
    const [short, long] = ["x".repeat(72), "x".repeat(73)];
    expect(await passwords.hash(short)).toStartWith("$2b$10$");
    const hash = await passwords.hash(long);
    const attempts = [long, short, `${short}y`].map((each, n) =>
      passwords.verifyPassword(`${n}`, each, hash, HERE),
    );
    expect(await Promise.all(attempts)).toEqual([true, false, false]);
  },
);

test("as in etcd, a bcrypt hash covers the first 72 bytes, and a malformed hash matches nothing", async () => {
  const passwords = new PasswordService(new StoppedClock(), "k");
  const hash = await Bun.password.hash("x".repeat(72), { algorithm: "bcrypt", cost: 4 });
  expect(await passwords.verifyPassword("a", "x".repeat(100), hash.replace("$2b$", "$2a$"), HERE)).toBe(true);
  expect(await passwords.verifyPassword("b", "x".repeat(71), hash, HERE)).toBe(false);
  expect(await passwords.verifyPassword("c", "x", hash.replace("$04$", "$99$"), HERE)).toBe(false);
});

test("new hashes have the chosen cost, and so has the check for a missing user", async () => {
  const passwords = new PasswordService(new StoppedClock(), "k", 4);
  expect(await passwords.hash("right")).toStartWith("$2b$04$");
  using verify = spyOn(Bun.password, "verify");
  expect(await passwords.verifyPassword("nobody", "right", null, HERE)).toBe(false);
  expect(verify.mock.calls[0]?.[1]).toStartWith("$2b$04$");
});

test.each([1, 300])("300 users who log in at once from %d addresses all get in", async (addresses) => {
  const passwords = new PasswordService(new StoppedClock(), "k");
  using verify = spyOn(Bun.password, "verify").mockResolvedValue(true);
  const logins = Array.from({ length: 300 }, (_, n) =>
    passwords.verifyPassword(`${n}`, "right", `hash ${n}`, `${n % addresses}`),
  );
  expect(new Set(await Promise.all(logins))).toEqual(new Set([true]));
  expect(verify).toHaveBeenCalledTimes(300);
});

test("a login that is given up costs no hash unless it is repeated, and pauses the next guess", async () => {
  const clock = new StoppedClock();
  const passwords = new PasswordService(clock, "k");
  using verify = spyOn(Bun.password, "verify").mockResolvedValue(true);
  const logins = await Promise.allSettled([
    passwords.verifyPassword("ann", "guess", "hers", HERE, { isOver: true }),
    passwords.verifyPassword("bob", "right", "his", HERE, { isOver: true }),
    passwords.verifyPassword("bob", "right", "his", HERE),
  ]);
  expect(logins.map(({ status }) => status)).toEqual(["rejected", "fulfilled", "fulfilled"]);
  expect(verify.mock.calls.map(([, hash]) => hash)).toEqual(["his"]);
  expect(clock.timers).toHaveLength(1);
});

test("a login does not share the fate of an equal one that was cancelled, whenever it arrives", async () => {
  using _ = spyOn(Bun.password, "verify").mockResolvedValue(true);
  for (let microtasks = 0; microtasks < 40; microtasks++) {
    const clock = new StoppedClock();
    const passwords = new PasswordService(clock, "k");
    passwords.verifyPassword("ann", "right", "hers", HERE, { isOver: true }).catch(() => {});
    for (let count = 0; count < microtasks; count++) await Promise.resolve();
    const login = passwords.verifyPassword("ann", "right", "hers", HERE).catch(String);
    await Bun.sleep(0);
    clock.run();
    expect(await login).toBe(true);
  }
});
