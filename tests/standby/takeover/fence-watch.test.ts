/** The agent learns of the fence and of the standby's phase through two connections, and either answer can be late. */
import { expect, spyOn } from "bun:test";
import { requireDefined } from "../../../src/base/assert.ts";
import type { HostProcess } from "../../../src/sim/world/os/host-process.ts";
import type { SourceAndStandby } from "../../../src/sim/standby/site-pair.ts";
import { StandbyWriter } from "../../../src/standby/claim.ts";
import type { StandbySyncDependencies } from "../../../src/standby/dependencies.ts";
import { STATUS_RPC } from "../../../src/standby/rpc/calls.ts";
import { fenceAlarmMemberId, setFence } from "../../../src/standby/rpc/fence.ts";
import { ClusterLink } from "../../../src/standby/rpc/link.ts";
import { connectSource } from "../../../src/standby/source.ts";
import { StandbyClient } from "../../../src/standby/standby-client.ts";
import { abortTakeover } from "../../../src/standby/takeover/exits.ts";
import { longTest } from "../../long-test.ts";
import { atSite } from "../../server/recording/simulated-site.ts";
import { following, interruptTakeover, refusalOf, replaceAgent, run, takeOver } from "../simulated-pair.ts";

const abort = (parts: StandbySyncDependencies) => abortTakeover(parts, new StandbyClient(parts));

async function liftFence(parts: StandbySyncDependencies, { standby }: SourceAndStandby): Promise<void> {
  using source = await connectSource(parts.source, parts.clock);
  await setFence(source, fenceAlarmMemberId(standby.expectedClusterId), false);
}

async function untilLiftIsSeen({ source }: SourceAndStandby, warnings: readonly string[]): Promise<void> {
  await source.requireEventually("the agent sees it", () => warnings.join().includes("the fence is lifted"));
}

/** Delays the next call of any process that `matches`, or its answer, until disposal. */
async function holdNext(
  { source }: SourceAndStandby,
  what: "request" | "answer",
  matches: (path: string) => boolean,
): Promise<Disposable> {
  const { promise, resolve } = Promise.withResolvers<void>();
  const { call } = ClusterLink.prototype;
  let isHeld = false;
  using _ = spyOn(ClusterLink.prototype, "call").mockImplementation(async function (
    this: ClusterLink,
    ...args: Parameters<typeof call>
  ) {
    if (isHeld || !matches(args[0].path)) return call.apply(this, args);
    const answer = what === "answer" ? await call.apply(this, args) : null;
    isHeld = true;
    await promise;
    return answer ?? call.apply(this, args);
  } as typeof call);
  await source.requireEventually("the call", () => isHeld);
  return { [Symbol.dispose]: resolve };
}

/** Holds a poll of the standby's state, which only a waiting agent makes. */
const holdStateRead = (pair: SourceAndStandby) =>
  holdNext(pair, "answer", (path) => path.endsWith("/ReadStandby"));

/** Starts the only agent, and interrupts a takeover. The agent then polls the fence. */
async function sealBesideAgent(pair: SourceAndStandby) {
  let process: HostProcess | undefined;
  const warnings = await replaceAgent(pair, (parts) => ((process = parts.clock as HostProcess), parts));
  await pair.source.sleep(2000);
  await interruptTakeover(pair);
  await pair.source.sleep(2000);
  return { warnings, agent: requireDefined(process, "the agent runs") };
}

/** Begins another takeover, and stops the source, before the agent notices either. */
async function sealAgainUnnoticed(pair: SourceAndStandby, agent: HostProcess): Promise<void> {
  agent.pause();
  await interruptTakeover(pair);
  for (const machine of pair.source.machines) machine.kill();
  agent.resume();
}

longTest("a poll of the fence that ends after an abort does not undo the next takeover", () =>
  atSite(1, async (source) => {
    const pair = await following(source);
    const { agent } = await sealBesideAgent(pair);
    {
      using _ = await holdNext(pair, "request", (path) => path === STATUS_RPC.path);
      expect(await refusalOf(pair, abort)).toBe("");
      await source.sleep(2000);
    }
    await source.sleep(1000);
    await sealAgainUnnoticed(pair, agent);
    expect(await refusalOf(pair, takeOver)).toBe("");
  }),
);

longTest("an agent that has seen a lifted fence, but not the abort, does not undo the next takeover", () =>
  atSite(1, async (source) => {
    const pair = await following(source);
    const { agent, warnings } = await sealBesideAgent(pair);
    {
      using _ = await holdStateRead(pair);
      expect(await refusalOf(pair, abort)).toBe("");
      await untilLiftIsSeen(pair, warnings);
      await sealAgainUnnoticed(pair, agent);
    }
    expect(await refusalOf(pair, takeOver)).toBe("");
  }),
);

longTest("an agent does not interrupt the abort that has lifted the fence", () =>
  atSite(1, async (source) => {
    const pair = await following(source);
    const { warnings } = await sealBesideAgent(pair);
    // These are the steps of `abortTakeover`, with pauses.
    const refusal = await refusalOf(pair, async (parts) => {
      using writer = await StandbyWriter.acquireWriteAccessWithRetries(parts, new StandbyClient(parts));
      await source.sleep(500);
      {
        using _ = await holdStateRead(pair);
        await writer.saveNotes({}, { kind: "changed" });
        await liftFence(parts, pair);
        await untilLiftIsSeen(pair, warnings);
      }
      await source.sleep(1000);
      await writer.saveNotes({}, { kind: "unfenced" });
    });
    expect(refusal).toBe("");
  }),
);

longTest("Y5: a lifted fence still counts when a takeover that cannot see the source has begun", () =>
  atSite(1, async (source) => {
    const pair = await following(source);
    const warnings = await replaceAgent(pair);
    let said = "";
    const first = pair.startCommand("takeover", (parts) => takeOver(parts, (line) => (said += line)));
    await source.requireEventually("the source may be stopped", () => said.includes("Stop every member"));
    await source.sleep(2000);
    let refusal: Promise<string>;
    {
      using _ = await holdStateRead(pair);
      // The first command goes on storing the times at which it has seen the fence, and the agent misses them.
      await source.sleep(3000);
      first.kill();
      expect(await run(pair, (parts) => liftFence(parts, pair))).toBeTrue();
      await untilLiftIsSeen(pair, warnings);
      for (const machine of source.machines) machine.kill();
      refusal = refusalOf(pair, takeOver);
      await source.sleep(15_000);
    }
    expect(await refusal).toContain("do not stop the source");
  }),
);
