/** Wires up a member's rate limiting (api/limits/). */
import type { LimitViolationTracker } from "../api/limits/limit-tally.ts";
import { RateGate } from "../api/limits/rate-gate.ts";
import { RateUsageExchange, type RateUsageExchangeOptions } from "../api/limits/rate-reports.ts";
import { MemberRateLimiter } from "../api/limits/rates.ts";
import type { Authorizer } from "../auth/rights.ts";
import type { Engine } from "./engine.ts";
import type { MemberComponents } from "./options.ts";
import { otherMembersOf } from "./peer-watch.ts";
import type { Handler } from "../api/calls/pipeline.ts";
import type { RatesReport } from "../net/wire/wire.ts";

export interface RateLimitingService {
  readonly gate: RateGate;
  readonly handleRateLimitUsageReport: Handler<RatesReport>;
  readonly stop: () => void;
}

export function startRateLimiting(
  { options: { id, requestLimits }, addresses, authenticator, system }: MemberComponents,
  { node, machine, addAppliedListener }: Engine,
  clusterId: string,
  authorizer: Authorizer,
  tally: LimitViolationTracker,
): RateLimitingService {
  const others: RateUsageExchangeOptions["otherMembers"] = () =>
    otherMembersOf(node).map((member) => ({ id: member.id, address: addresses.addressToDial(member) }));
  const reports = new RateUsageExchange({
    clusterId,
    memberId: id,
    dialer: authenticator.privilegedDialer,
    otherMembers: others,
  });
  const rates = new MemberRateLimiter({
    memberId: id,
    clock: system.clock,
    limitViolationTracker: tally,
    broadcastUsage: (uses) => reports.broadcast(uses),
  });
  const gate = new RateGate({ rateLimiter: rates, machine, requestLimits, authorizer, clock: system.clock });
  const follow = (): void => rates.setLimits(machine.clusterInfo.limits);
  tally.currentRateUsage = (limit, rate) => rates.usagePerSecond(limit, rate);
  follow();
  addAppliedListener(follow);
  return {
    gate,
    handleRateLimitUsageReport: reports.createUsageReportHandler(rates),
    stop() {
      gate.stop();
      reports.close();
    },
  };
}
