/** Makes grpc-js look names up with the resolver of this process (N1). */
import type * as Grpc from "@grpc/grpc-js";
import { OS_NETWORK } from "../net/dialing/os-network.ts";
import { pinnedAddress, splitAddress } from "../net/grpc/client/client-socket.ts";

const SCHEME = "raftkv";

/** Returns the target of a channel to "host:port". */
export function targetOf(address: string): string {
  return `${SCHEME}:${pinnedAddress(address)}`;
}

export function registerResolver({ experimental, status }: typeof Grpc): void {
  class ProcessResolver implements Grpc.experimental.Resolver {
    readonly #address: string;
    readonly #listener: Grpc.experimental.ResolverListener;
    #isStarted = false;

    constructor({ path }: Grpc.experimental.GrpcUri, listener: Grpc.experimental.ResolverListener) {
      this.#address = path;
      this.#listener = listener;
    }

    static getDefaultAuthority({ path }: Grpc.experimental.GrpcUri): string {
      return path;
    }

    /** One result suffices, because each channel makes one connection (sdk/endpoint.ts). */
    updateResolution(): void {
      if (this.#isStarted) return;
      this.#isStarted = true;
      void this.#resolve();
    }

    destroy(): void {
      this.#isStarted = false;
    }

    async #resolve(): Promise<void> {
      const { resolver } = OS_NETWORK;
      const { host, port } = splitAddress(this.#address);
      const endpoints = (await resolver.resolve(host)).map((ip) => ({ addresses: [{ host: ip, port }] }));
      const error = { code: status.UNAVAILABLE, details: resolver.problemOf(host) ?? "" };
      const result: Parameters<Grpc.experimental.ResolverListener>[0] =
        endpoints.length > 0
          ? experimental.statusOrFromValue(endpoints)
          : experimental.statusOrFromError(error);
      if (this.#isStarted) this.#listener(result, {}, null, "");
    }
  }
  experimental.registerResolver(SCHEME, ProcessResolver);
}
