import { expect, test } from "bun:test";
import { NO_CREDENTIALS_AUTHENTICATOR } from "../../src/auth/identity.ts";
import { RaftKvError, type ErrorCode } from "../../src/base/errors.ts";
import { CurrentCluster } from "../../src/routing/calls/current-cluster.ts";
import { frontEndService, createProcessManagerThatRefuses } from "../../src/api/native/frontend-service.ts";
import { MembershipProxy } from "../../src/routing/calls/membership.ts";
import { anonymousCall } from "../api/call-context.ts";
import { FakeCluster } from "./fake-store.ts";
import { journalService } from "../../src/api/journal/journal-service.ts";

const PATIENT_MS = 20_000;

test.each(["unavailable", "io"] satisfies ErrorCode[])(
  "C2: RemoveMember reports a removed server that could not be stopped (%s) as removed",
  async (code) => {
    await using fakes = await FakeCluster.start(2);
    fakes.store(0).lead(1);
    fakes.store(0).onRemove = async () => ({ success: true });
    const current = new CurrentCluster(NO_CREDENTIALS_AUTHENTICATOR);
    current.set(fakes.cluster);
    const service = frontEndService({
      handleTimelineRpc: journalService(current, null).Timeline,
      handleCompareMembersRpc: async () => ({}),
      currentCluster: current,
      membership: new MembershipProxy(current),
      serverManager: {
        ...createProcessManagerThatRefuses("frontend"),
        stopRemovedServer: () => Promise.reject(new RaftKvError(code, "it does not end")),
      },
      version: "test",
      authorizeServerControl: async () => {},
      rightsFromLocallySavedUsers: () => Promise.reject(new Error("unexpected call")),
    });
    const reply = await service.RemoveMember({ arg: 1 }, anonymousCall(PATIENT_MS));
    expect(reply).toEqual({
      wrongLeader: false,
      error: "server 1 was removed, but its process was not stopped: it does not end",
      code: "INTERNAL",
    });
    current.set(null);
  },
);
