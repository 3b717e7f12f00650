/** Clients fill the quota through any member. An operator then frees space and clears the NOSPACE alarm (rule I7). */
import type { CommandContent } from "../../engine/kv/commands/command.ts";
import { prefixKeyRange } from "../../engine/kv/key-range.ts";
import { GrpcError } from "../../net/grpc/status.ts";
import { check } from "../checks/violation.ts";
import { plainPut } from "../model/store-model.ts";
import { DirectToServerClient } from "../world/clients/direct-client.ts";
import { operationRequest } from "../world/clients/operation-messages.ts";
import { CONVERGENCE_TIMEOUT_US, type HealedCluster } from "./healed-cluster.ts";
import { blockStartOf } from "../../engine/kv/store/stamp-block.ts";

const VALUE_BYTES = 400;
/** `fillQuota` sets the quota this far above the store's current size. */
const FREE_QUOTA_BYTES = 3 * VALUE_BYTES;
const REVISIONS_PER_QUOTA_TEST = 8;

export function fillQuota(healed: HealedCluster): void {
  const { cluster, leader, runningVoters } = healed;
  if (leader === null) return;
  healed.beginPhase("clients fill the quota: writes must be refused until there is room again");
  healed.clearNoSpaceAlarms();
  const servers = runningVoters.map(({ server }) => server);
  const client = new DirectToServerClient("filler", cluster, servers, CONVERGENCE_TIMEOUT_US);
  const { model } = cluster.checks.stateMachineChecker;
  const put = (n: number) =>
    healed.runUntilSettled(
      "a put under the quota",
      client.call(operationRequest(plainPut({ key: `quota ${n}`, value: `${n}`.padEnd(VALUE_BYTES, "q") })), {
        n,
      }),
    );
  const commit = (content: CommandContent): unknown => healed.runUntilExecuted(content, leader);
  // Only this test's puts should use up the quota. But stamps (the time and author of each revision) count too,
  // whenever a full block of them is stored. So if the current block is nearly full, first write until a new block
  // begins.
  while (blockStartOf(model.revision + REVISIONS_PER_QUOTA_TEST) > model.revision) {
    const { revision } = model;
    commit({ kind: "put", key: "quota stamps", value: `stamp ${revision}` });
    healed.runUntilConverged("before the quota is set");
    if (model.revision === revision) return;
  }
  const sizes = servers.map(({ machine }) => machine?.store.liveAndHistoryBytes ?? 0);
  const quotaBytes = Math.max(...sizes) + FREE_QUOTA_BYTES;
  cluster.spaceLimits.quotaBytes = quotaBytes;

  let puts = 0;
  while (!(put(puts) instanceof GrpcError)) {
    puts += 1;
    // Allow one put over the quota per member. A lagging member may admit a put because it sees an outdated store size.
    // That happens only once, because the member has caught up by the time it answers that put.
    check(
      "Alarms",
      (puts - servers.length) * VALUE_BYTES <= quotaBytes,
      () => `${puts} puts have passed a quota of ${quotaBytes} bytes`,
    );
  }
  healed.runUntilConverged("after a write was refused");
  check(
    "Alarms",
    puts > 0 && model.noSpaceAlarmMembers.size > 0,
    () => `put ${puts} is refused, with ${model.noSpaceAlarmMembers.size} alarms`,
  );

  const range = prefixKeyRange("quota ");
  commit({ kind: "operation", operation: { kind: "delete", range, wantsFormer: false } });
  commit({ kind: "compact", revision: model.revision });
  healed.clearNoSpaceAlarms();
  const answer = put(puts + 1);
  check(
    "Alarms",
    !(answer instanceof GrpcError),
    () => `the quota has room again, but a put gets ${String(answer)}`,
  );
  cluster.spaceLimits.quotaBytes = null;
  healed.runUntilConverged("after the quota was filled");
}
