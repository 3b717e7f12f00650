import { expect } from "bun:test";
import { WorkloadClients } from "../../../src/sim/lifecycle/clients.ts";
import {
  restoreBesideData,
  saveSnapshotWithoutMajority,
  takeRestoreBack,
} from "../../../src/sim/lifecycle/runbook-mistakes.ts";
import { longTest } from "../../long-test.ts";
import { atSite } from "../../server/recording/simulated-site.ts";

longTest.each([
  ["a restore is taken back", takeRestoreBack],
  ["--restore is given beside data", restoreBesideData],
  ["a snapshot is saved without a majority", saveSnapshotWithoutMajority],
])("B2, B4: nothing is lost in silence when %s", (_, mistake) =>
  atSite(1, async (site) => {
    const clients = new WorkloadClients(site, { done: 0, unknown: 0, failed: 0 });
    await site.bootstrap();
    await site.requireEventually("a write", () => clients.put(site.machines[0]));
    await mistake(site, clients);
    expect(await clients.verifyAllWrites(site.machines[0])).toBe(true);
  }),
);
