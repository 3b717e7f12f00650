import type { ClusterSite } from "../../lifecycle/site.ts";
import { QUIET_TIMEOUT_MS, QuietAudit } from "./quiet-audit.ts";
import { check } from "../violation.ts";

/** Audits all processes on the network of a site that has recovered. Its clients may go on, because they pause between calls. */
export async function auditQuietSite(site: ClusterSite): Promise<void> {
  const audit = new QuietAudit(site.network);
  const hasPassed = await site.pollUntil(() => audit.hasPassed(), QUIET_TIMEOUT_MS);
  check("Quiet means empty", hasPassed, () => audit.describe("after the faults"));
}
