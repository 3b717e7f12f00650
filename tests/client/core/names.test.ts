import { expect, test } from "bun:test";
import { once } from "node:events";
import { createServer, type ServerHttp2Stream } from "node:http2";
import type { AddressInfo } from "node:net";
import * as grpc from "@grpc/grpc-js";
import { SocketChannel } from "../../../src/client/core/channel.ts";
import { FailoverConnection } from "../../../src/client/core/connection.ts";
import { RPCS } from "../../../src/client/core/rpcs.ts";
import { STATUS } from "../../../src/net/grpc/status.ts";

const [CUT_OFF, HEALTHY] = ["127.0.0.1", "127.0.0.2"];

function refuse(stream: ServerHttp2Stream, status: number, message: string): void {
  stream.on("error", () => {}).resume();
  stream.respond(
    { "content-type": "application/grpc", "grpc-status": status, "grpc-message": message },
    { endStream: true },
  );
}

test.each(["keeps", "rotates"])(
  "a call leaves a member without a leader for another one of the same name, if DNS %s their order",
  async (order) => {
    using stack = new DisposableStack();
    let port = 0;
    for (const ip of [CUT_OFF, HEALTHY]) {
      const server = createServer().on("stream", (stream: ServerHttp2Stream, headers) => {
        if (headers[":path"] === RPCS.whoAmI.path) refuse(stream, STATUS.unimplemented, "");
        else if (ip === CUT_OFF) refuse(stream, STATUS.unavailable, "etcdserver: no leader");
        else refuse(stream, STATUS.notFound, "etcdserver: requested lease not found");
      });
      stack.defer(() => void server.close());
      await once(server.listen(port, ip), "listening");
      ({ port } = server.address() as AddressInfo);
    }
    let lookups = 0;
    const lookUp = async (): Promise<readonly string[]> => {
      if (++lookups > 8) connection.close();
      return order === "rotates" && lookups % 2 === 0 ? [HEALTHY, CUT_OFF] : [CUT_OFF, HEALTHY];
    };
    const connection: FailoverConnection = new FailoverConnection({
      grpc,
      dial: (address, round) =>
        new SocketChannel(grpc, address, {
          resolveHostToIps: lookUp,
          performTlsHandshake: null,
          timesAddressWasDialed: round,
        }),
      metadataFor: () => ({}),
      addresses: [`members:${port}`],
      account: null,
      timeoutMs: 60_000,
    });
    stack.defer(() => connection.close());
    const answer = connection.write(RPCS.revoke, { ID: 1 }, connection.newTimeBudget());
    expect(await answer.catch(({ code }) => code)).toBe("leaseExpired");
  },
);
