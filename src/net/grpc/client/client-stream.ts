import type { CallEnd, GrpcCallOptions, ClientCall, ResponseHandler } from "./client-call.ts";
import type { GrpcClient } from "./client.ts";
import { MessageStream } from "../message-stream.ts";

/** A call with any number of messages in both directions. Iteration throws GrpcError if the call fails. */
export class ClientStream extends MessageStream implements ResponseHandler {
  readonly call: ClientCall;
  #end: CallEnd | null = null;

  constructor(client: GrpcClient, path: string, options: GrpcCallOptions) {
    super();
    this.call = client.call(path, options, this);
  }

  /** The call's outcome, or null while it is in flight. */
  get end(): CallEnd | null {
    return this.#end;
  }

  ended(end: CallEnd): void {
    this.#end = end;
    this.finish(end.error ?? "complete");
  }
}
