import { NO_METADATA, type Metadata } from "./grpc/metadata.ts";

/** Returns the gRPC metadata that identifies and authenticates the caller in calls to `address` (auth/identity.ts). */
export type Credentials = (address: string) => Metadata;

/** The credentials of an anonymous client. */
export const NO_CREDENTIALS: Credentials = () => NO_METADATA;
