import { expect } from "bun:test";
import { connect } from "node:http2";
import { NO_CREDENTIALS_AUTHENTICATOR } from "../../../../src/auth/identity.ts";
import {
  whileHoldingPort,
  type MemberSetupContext,
} from "../../../../src/server/lifecycle/steps/new-server.ts";
import { failureLine } from "../../../cli/command-answer.ts";
import { call, closeAll, newClient } from "../../../net/grpc/serving.ts";
import { freePorts } from "../../../harness/free-ports.ts";
import { REAL_OPERATING_SYSTEM } from "../../../../src/server/system.ts";
import { longTest } from "../../../long-test.ts";
import { accessPartsOf } from "./fake-member.ts";
import { STATUS } from "../../../../src/net/grpc/status.ts";
import { RPC } from "../../../../src/net/methods.ts";

longTest(
  "a server that waits for its cluster is alive on all ports, and its clients go on waiting",
  async () => {
    const port = await freePorts(3);
    const [client, metrics] = [port + 1, port + 2];
    const hosts = ["127.0.0.1"];
    const clientPorts = [client, metrics].map((each) => {
      return {
        hosts,
        port: each,
        tls: null,
        serves: each === client ? ("all" as const) : ("metrics" as const),
      };
    });
    const server: Partial<MemberSetupContext> = {
      system: REAL_OPERATING_SYSTEM,
      authenticator: NO_CREDENTIALS_AUTHENTICATOR,
      id: 0,
      hosts,
      port,
      ...accessPartsOf(0),
      options: { ...accessPartsOf(0).options, clientPorts },
    };
    await whileHoldingPort(server as MemberSetupContext, async () => {
      for (const each of [port, client, metrics]) {
        const answers = ["livez", "readyz", "health", "metrics"].map((path) =>
          fetch(`http://127.0.0.1:${each}/${path}`),
        );
        expect((await Promise.all(answers)).map(({ status }) => status)).toEqual([200, 503, 503, 200]);
      }
      const session = connect(`http://127.0.0.1:${client}`);
      const headers = await new Promise((resolve) =>
        session.request({ ":path": "/livez" }).once("response", resolve),
      );
      session.destroy();
      expect(headers).toMatchObject({ ":status": 200 });
      const { isUnprocessed } = await call(newClient(client), "/etcdserverpb.KV/Put", "", { timeoutMs: 100 });
      expect(isUnprocessed).toBe(true);
      for (const each of [port, client]) {
        // At the client port, the command asks over HTTP when its timeout has passed.
        const timeout = each === client ? "0.3" : "60";
        const line = await failureLine(["status", "--address", `127.0.0.1:${each}`, "--timeout", timeout]);
        expect(line).toBe("server 0 is being created: its log tells what it waits for");
      }
      expect(
        await failureLine(["get", "k", "--address", `127.0.0.1:${client}`, "--timeout", "0.3"]),
      ).toEndWith('nothing was done; see "raftkv status"');
    }).finally(closeAll);
  },
);

longTest(
  "a member that does not know its users sends clients on, and still guards what it serves",
  async () => {
    const port = await freePorts(1);
    const server: Partial<MemberSetupContext> = {
      system: REAL_OPERATING_SYSTEM,
      authenticator: NO_CREDENTIALS_AUTHENTICATOR,
      ...accessPartsOf(0),
      knownState: { isAuthEnabled: true, members: [] },
      id: 0,
      hosts: ["127.0.0.1"],
      port,
    };
    const codeOf = async (path: string) => (await call(newClient(port), path, "")).error?.status;
    const callAll = async () => {
      const refused = [RPC.KV.Range, RPC.KV.Compact, RPC.Auth.UserAdd, RPC.KeyValueStore.AddMember];
      const codes = await Promise.all(refused.map(({ path }) => codeOf(path)));
      expect(codes).toEqual(refused.map(() => STATUS.unavailable));
      expect(await codeOf(RPC.KeyValueStore.ReadFile.path)).toBe(STATUS.permissionDenied);
    };
    const handlers = { ReadFile: async () => ({}) };
    await whileHoldingPort(server as MemberSetupContext, callAll, handlers as never).finally(closeAll);
  },
);
