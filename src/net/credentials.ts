import { NO_METADATA, type Metadata } from "./grpc/metadata.ts";

/** Returns the gRPC metadata that identifies and authenticates the caller in calls to `address` (auth/identity.ts). */
export type CallCredentialsProvider = (address: string) => Metadata;

/** The credentials of an anonymous client. */
export const NO_CREDENTIALS: CallCredentialsProvider = () => NO_METADATA;
