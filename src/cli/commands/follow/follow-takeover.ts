import { configureLogging } from "../../../base/observability/logger.ts";
import { systemClock } from "../../../net/system-clock.ts";
import { connectSource } from "../../../standby/source.ts";
import { StandbyClient } from "../../../standby/standby-client.ts";
import { abortTakeover, planTakeoverOfLostSource } from "../../../standby/takeover/exits.ts";
import {
  fetchMemberIdsOfCorruptAlarms,
  fenceAlarmMemberId,
  isFenceAlarmRaised,
  isMemberIdOfFenceAlarm,
  setFence,
  FENCE_INEFFECTIVE_MESSAGE,
  probeWhetherWritesAreFenced,
} from "../../../standby/rpc/fence.ts";
import {
  probeAuthEnabled,
  standbyPreconditionError,
  requireRootPermissions,
} from "../../../standby/rpc/calls.ts";
import type { ClusterLink, ClusterLinkOptions } from "../../../standby/rpc/link.ts";
import { advertisedAddresses } from "../../../standby/members.ts";
import { sourceMightSkipAuthWhenFenced } from "../../../standby/users.ts";
import { UNSAFE_FENCE_WARNING, type TakeoverPlan } from "../../../standby/takeover/plan.ts";
import { Takeover } from "../../../standby/takeover/takeover.ts";
import { defineCommand, booleanFlag, option } from "../../shared/command.ts";
import { ALLOW_WEAK_CERTIFICATES_FLAG } from "../../shared/options.ts";
import { successResult, UsageError, type InterruptibleJob } from "../../shared/result.ts";
import { confirmInterruptibly, printNotice } from "../../shared/terminal.ts";
import { nameListReader } from "../../shared/values.ts";
import {
  STANDBY_AGENT_OPTIONS,
  createFollowDependencies,
  refuseThirdClusterInEtcdctlVariables,
  SOURCE_CLUSTER_URLS_ARGUMENT,
  SOURCE_OPTIONS,
  sourceLinkOptionsFromFlags,
} from "./sides.ts";
import { connectionOptions, IGNORED_CONNECTION_OPTIONS } from "../../shared/connection/connection-options.ts";

const YES_FLAG = booleanFlag("Go on without asking");
const MANUAL_FENCE_ALARM_ID = fenceAlarmMemberId("");

export const followTakeoverCommand = defineCommand({
  name: "follow takeover",
  summary: "Move the writes from the source to its standby",
  details:
    "Shows its plan, and asks. Then it fences the source, copies the rest, tells you to stop the source, and opens the standby when every " +
    "member of the source is known to be stopped. It refuses while the standby is behind or differs. After an interruption, repeat it.",
  arguments: { source: SOURCE_CLUSTER_URLS_ARGUMENT },
  options: {
    yes: YES_FLAG,
    abort: booleanFlag("Lift the fence, unless the standby is open already. The source must run"),
    stopped: option(
      "NAMES",
      nameListReader,
      "Members of the source that you have stopped for good, with commas. It spares the wait for a restart, and covers those that cannot be reached",
    ),
    "source-is-lost": booleanFlag(
      "Open the standby without the source, and bump its revision. The last writes may be missing",
    ),
    ...STANDBY_AGENT_OPTIONS,
  },
  sharedOptions: connectionOptions(10),
  examples: [
    "follow takeover 10.0.0.1:2379,10.0.0.2:2379,10.0.0.3:2379 --address 10.0.1.1:9001,10.0.1.2:9001,10.0.1.3:9001",
  ],
  async run(values) {
    const modes = ["abort", "stopped", "source-is-lost"].filter((name) => name in values.given);
    if (modes.length > 1) throw new UsageError(`--${modes[0]} and --${modes[1]} exclude each other`);
    await refuseThirdClusterInEtcdctlVariables(values);
    configureLogging("warn");
    const parts = await createFollowDependencies(values, 0);
    const standby = new StandbyClient(parts);
    if (values.abort)
      return confirmThenRunJob({ confirmationLines: [], run: () => abortTakeover(parts, standby) }, true);
    if (values["source-is-lost"])
      return confirmThenRunJob(await planTakeoverOfLostSource(parts, standby), values.yes);
    await (await parts.createScratchFile()).close();
    const takeover = new Takeover(parts, standby, values.stopped ?? []);
    return confirmThenRunJob(await takeover.plan(), values.yes, () => takeover[Symbol.dispose]());
  },
});

export const followFenceCommand = defineCommand({
  name: "follow fence",
  summary: "Make etcd refuse writes, before a move in place",
  details:
    "Raises the fence of a takeover without a standby, so that clients can keep running while you stop the members.",
  arguments: { source: SOURCE_CLUSTER_URLS_ARGUMENT },
  options: {
    yes: YES_FLAG,
    abort: booleanFlag("Lift the fence, also that of a standby which is gone"),
    ...SOURCE_OPTIONS,
    "allow-weak-certificates": ALLOW_WEAK_CERTIFICATES_FLAG,
  },
  sharedOptions: IGNORED_CONNECTION_OPTIONS,
  examples: ["follow fence 10.0.0.1:2379"],
  async run(values) {
    const side = await sourceLinkOptionsFromFlags(values);
    const source = await connectSource(side, systemClock);
    await requireRootPermissions(source);
    return confirmThenRunJob(await (values.abort ? planUnfence : planFence)(side, source), values.yes);
  },
});

async function planFence(side: ClusterLinkOptions, source: ClusterLink): Promise<TakeoverPlan> {
  await isFenceAlarmRaised(source, MANUAL_FENCE_ALARM_ID);
  const members = (await advertisedAddresses(source)).join() || "MEMBER";
  const lines = [
    `The cluster at ${source.address} will refuse all writes until it is converted, or you use --abort.`,
    `It will fail /health, so a load balancer may drop it. Then call its members: "raftkv follow fence ${members} --abort".`,
  ];
  if ((await sourceMightSkipAuthWhenFenced(side, source)) && (await probeAuthEnabled(source)))
    lines.push(
      `${UNSAFE_FENCE_WARNING} The conversion keeps such a change. If you do not trust all clients, stop them instead.`,
    );
  const run = async (): Promise<string> => {
    await setFence(source, MANUAL_FENCE_ALARM_ID, true);
    if (await probeWhetherWritesAreFenced(source)) return "The source is fenced.";
    throw standbyPreconditionError(FENCE_INEFFECTIVE_MESSAGE);
  };
  return { confirmationLines: lines, run };
}

async function planUnfence(side: ClusterLinkOptions, source: ClusterLink): Promise<TakeoverPlan> {
  const fences = (await fetchMemberIdsOfCorruptAlarms(source)).filter(isMemberIdOfFenceAlarm);
  const risk =
    "The source is fenced for a standby. If that one has taken over, or does so later, both clusters take writes.";
  // While etcd before 3.6 is fenced, it checks no permissions, so anybody may have changed its users. Warn about that
  // even if authentication is disabled now, because a client may have disabled it during the fence.
  const warning = (await sourceMightSkipAuthWhenFenced(side, source))
    ? ` ${UNSAFE_FENCE_WARNING} If it had users, check them now.`
    : "";
  const run = async (): Promise<string> => {
    for (const fence of fences) await setFence(source, fence, false);
    if ((await fetchMemberIdsOfCorruptAlarms(source)).length > 0)
      throw standbyPreconditionError("the source still has an alarm CORRUPT, and refuses writes");
    return fences.length > 0 ? `The fence is lifted.${warning}` : "The source is not fenced.";
  };
  return { confirmationLines: fences.some((fence) => fence !== MANUAL_FENCE_ALARM_ID) ? [risk] : [], run };
}

function confirmThenRunJob(
  plan: TakeoverPlan,
  isAgreed: boolean,
  interrupt: () => void = () => {},
): InterruptibleJob {
  return {
    kind: "job",
    async run(signal) {
      signal.addEventListener("abort", interrupt);
      for (const line of plan.confirmationLines) await printNotice(line);
      if (!isAgreed && plan.confirmationLines.length > 0) {
        if (!process.stdin.isTTY) throw standbyPreconditionError("nothing was changed: go on with --yes");
        await confirmInterruptibly("Go on?", signal);
      }
      const ask = (question: string): Promise<boolean> =>
        confirmInterruptibly(question, signal).then(
          () => true,
          () => false,
        );
      const outcome = await plan.run((line) => void printNotice(line), isAgreed ? undefined : ask);
      return successResult(outcome, { plan: plan.confirmationLines, outcome });
    },
  };
}
