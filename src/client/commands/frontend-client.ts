import type { ServiceDefinition } from "@grpc/grpc-js";
import type { PackageDefinition } from "@grpc/proto-loader";
import { requireDefined } from "../../base/assert.ts";
import { RaftKvError } from "../../base/errors.ts";
import { type Dialer, ANONYMOUS_PLAINTEXT_DIALER } from "../../net/dialer.ts";
import { nativeSchema } from "../../net/wire/definition.ts";
import { errorCodeFromWire } from "../../net/wire/error-codes.ts";
import type { RequestOf, ResponseOf } from "../../net/rpc-client.ts";
import type { ServiceRpcs, WireCode } from "../../net/wire/wire.ts";
import { FrontendConnection } from "./frontend-connection.ts";
import { protoLoader } from "./grpc-libraries.ts";

/** The result fields that all replies of a frontend and most replies of a member have. */
interface ReplyWithResultCode {
  readonly code: WireCode;
  readonly error: string;
}

type FrontEndMethod = Exclude<keyof ServiceRpcs["FrontEnd"], "WhoAmI">;

/**
 * The gRPC service definitions. They are loaded on first use, because loading them eagerly would take a quarter of
 * every process's startup time.
 */
let cachedPackageDefinition: PackageDefinition | null = null;

/** Returns the RPCs of the service FrontEnd, as `@grpc/grpc-js` needs them. */
function frontEndServiceDefinition(): ServiceDefinition {
  cachedPackageDefinition ??= protoLoader().fromJSON(nativeSchema().toJSON(), {
    keepCase: true,
    longs: Number,
    enums: String,
    defaults: true,
  });
  return cachedPackageDefinition["raft.FrontEnd"] as ServiceDefinition;
}

/** The client with which CLI commands call the FrontEnd service. */
export class FrontendClient implements Disposable {
  readonly address: string;
  readonly dialer: Dialer;
  readonly #connection: FrontendConnection;

  /** `address` is "host:port". `timeoutMs` limits each call. */
  constructor(address: string, timeoutMs: number, dialer: Dialer = ANONYMOUS_PLAINTEXT_DIALER) {
    this.address = address;
    this.dialer = dialer;
    this.#connection = new FrontendConnection(address, timeoutMs, dialer);
  }

  /** Rejects with RaftKvError when the frontend cannot be reached, and when its answer is an error. */
  async call<M extends FrontEndMethod>(
    method: M,
    request: RequestOf<"FrontEnd", M>,
    timeoutMs?: number,
  ): Promise<ResponseOf<"FrontEnd", M>> {
    const reply = await this.#connection.call(
      requireDefined(frontEndServiceDefinition()[method], `no RPC FrontEnd.${method}`),
      request,
      timeoutMs,
    );
    throwIfErrorReply(reply as ReplyWithResultCode);
    return reply as ResponseOf<"FrontEnd", M>;
  }

  [Symbol.dispose](): void {
    this.#connection[Symbol.dispose]();
  }
}

/** Throws a RaftKvError, with the reply as its cause, unless the reply's code is "OK". */
export function throwIfErrorReply(reply: ReplyWithResultCode): void {
  const { code, error } = reply;
  if (code !== "OK") throw new RaftKvError(errorCodeFromWire(code), error, { cause: reply });
}
