import type { Authenticator } from "../auth/identity.ts";
import { requireDefined } from "../base/assert.ts";
import type { ElasticTimeout } from "../net/grpc/client/round-trips.ts";
import { sendUnaryRequest } from "../net/grpc/client/unary-call.ts";
import type { RpcClient } from "../net/rpc-client.ts";
import { services, type ServiceName } from "../net/wire/definition.ts";
import type { CallContext } from "./rpc-server.ts";
import { frameMessage } from "../net/grpc/message.ts";

/**
 * Calls a member with the credentials of the client that made `call`. Rejects with the member's GrpcError, so that its
 * status reaches that client. An encoded request gets an encoded response.
 */
export async function callMemberOnBehalfOfClient(
  {
    authenticator,
    call,
    timeout,
  }: { readonly authenticator: Authenticator; readonly call: CallContext; readonly timeout: ElasticTimeout },
  member: Pick<RpcClient<ServiceName>, "address" | "grpc">,
  [service, method]: readonly [ServiceName, string],
  args: object,
): Promise<object> {
  const { path, frameRequest, responseDeserialize } = requireDefined(
    services[service][method],
    `no RPC ${service}.${method}`,
  );
  const options = { ...timeout, metadata: authenticator.forwardingCredentialsOf(call)(member.address) };
  const answer = await new Promise<Buffer>((resolve, reject) => {
    sendUnaryRequest(
      member.grpc,
      path,
      args instanceof Uint8Array ? frameMessage(args) : frameRequest(args),
      options,
      (bytes, { error }) => (bytes === null ? reject(error) : resolve(bytes)),
    );
  });
  return args instanceof Uint8Array ? answer : responseDeserialize(answer);
}
