import type { Metadata } from "./grpc/metadata.ts";

/** Returns the metadata with which an address is called: who calls, and the proof (auth/identity.ts). */
export type Credentials = (address: string) => Metadata;

const NO_METADATA: Metadata = [];

/** The credentials of an anonymous client. */
export const NO_CREDENTIALS: Credentials = () => NO_METADATA;
