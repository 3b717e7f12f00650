import { Client, credentials, Metadata } from "@grpc/grpc-js";
import { MAX_MESSAGE_BYTES } from "../../src/net/wire/definition.ts";
import type { Target, Turn } from "./target.ts";

const METADATA = new Metadata();

/** Without the first, two links to one address would share a connection. */
const CHANNEL_OPTIONS = {
  "grpc.use_local_subchannel_pool": 1,
  "grpc.max_receive_message_length": MAX_MESSAGE_BYTES,
  "grpc.max_send_message_length": MAX_MESSAGE_BYTES,
};

interface Outcome {
  /** null: the call succeeded. */
  readonly refusal: string | null;
}

/**
 * One HTTP/2 connection to a target. It does as little as possible for a call, because the client's CPU time is part of
 * what is measured.
 */
export class Link {
  readonly #target: Target;
  readonly #client: Client;

  constructor(target: Target) {
    this.#target = target;
    this.#client = new Client(target.address, credentials.createInsecure(), CHANNEL_OPTIONS);
  }

  /** Rejects when there is no connection within `timeoutMs`. */
  connect(timeoutMs: number): Promise<void> {
    return new Promise((resolve, reject) => {
      this.#client.waitForReady(Date.now() + timeoutMs, (error) => {
        if (error === undefined) resolve();
        else reject(error);
      });
    });
  }

  /** Resolves to null when the call succeeded, otherwise to the error. */
  call(turn: Turn, timeoutMs: number): Promise<string | null> {
    const { path, write, read } = this.#target;
    // grpc-js takes null for a missing response.
    const readOutcome = (bytes: Buffer): Outcome => ({ refusal: read(bytes) });
    return new Promise((resolve) => {
      const done = (error: Error | null, outcome?: Outcome): void => {
        resolve(error === null ? (outcome?.refusal ?? null) : error.message);
      };
      const options = { deadline: Date.now() + timeoutMs };
      this.#client.makeUnaryRequest(path, write, readOutcome, turn, METADATA, options, done);
    });
  }

  close(): void {
    this.#client.close();
  }
}
