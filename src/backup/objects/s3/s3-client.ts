/**
 * Sets up the AWS SDK. The credentials, the region and the "defaults mode" are always passed explicitly, because the
 * SDK would otherwise query the instance metadata service for them.
 */
import { readFile } from "node:fs/promises";
import { Agent as PlainAgent } from "node:http";
import { Agent } from "node:https";
import { getCACertificates } from "node:tls";
import { S3Client, type S3ClientConfig } from "@aws-sdk/client-s3";
import { fromHttp } from "@aws-sdk/credential-provider-http";
import { fromIni } from "@aws-sdk/credential-provider-ini";
import { fromTokenFile } from "@aws-sdk/credential-provider-web-identity";
import { parseKnownFiles } from "@smithy/core/config";
import { fromInstanceMetadata } from "@smithy/credential-provider-imds";
import { describeError, RaftKvError } from "../../../base/errors.ts";
import { pemText } from "../../../net/grpc/tls/tls-pem.ts";
import { createNodeJsDnsLookup } from "../../../net/dialing/os-network.ts";

/** The S3 connection settings. A null field falls back to the AWS environment variables and profile. */
export interface S3Settings {
  readonly endpoint: string | null;
  readonly region: string | null;
  readonly caFile: string | null;
  /** Whether to fetch credentials from the instance metadata service when no other credentials are configured. */
  readonly usesInstanceMetadata: boolean;
}

type Profile = Readonly<Partial<Record<"endpoint_url" | "ca_bundle" | "region" | "services", string>>>;
type Credentials = NonNullable<S3ClientConfig["credentials"]>;

/** Matches the fields of an AWS profile that supply credentials, as opposed to settings such as the region. */
const CREDENTIAL_FIELDS = /^(?:aws_access_key_id|role_arn|credential_\w+|sso_\w+|login_session)$/;

/**
 * Creates an S3 client from the settings, the AWS environment variables and the profile. The client does not retry, and
 * its idle timeout is `silenceMs`. `bucketRegion` overrides the configured region after a redirect from S3. Rejects
 * with RaftKvError.
 */
export async function createS3Client(
  settings: S3Settings,
  silenceMs: number,
  bucketRegion: string | null = null,
): Promise<S3Client> {
  const profileName = envVariable("AWS_PROFILE");
  const profile: Profile | undefined = (await parseKnownFiles({ ignoreCache: true }))[
    profileName ?? "default"
  ];
  if (profileName !== undefined && profile === undefined) {
    throw invalidSettingError(`AWS_PROFILE is ${profileName}, but the files of AWS have no such profile`);
  }
  const endpoint =
    settings.endpoint ??
    envVariable("AWS_ENDPOINT_URL_S3") ??
    envVariable("AWS_ENDPOINT_URL") ??
    profile?.endpoint_url;
  if (endpoint !== undefined && !(/^https?:\/\/[^@]+$/i.test(endpoint) && URL.canParse(endpoint))) {
    throw invalidSettingError(
      "the endpoint of S3 must be a URL without a user, such as https://s3.example.com:9000",
    );
  }
  const caFile = settings.caFile ?? envVariable("AWS_CA_BUNDLE") ?? profile?.ca_bundle;
  const ca = caFile === undefined ? {} : { ca: [...getCACertificates(), await readCa(caFile)] };
  const shared = {
    region:
      settings.region ??
      envVariable("AWS_REGION") ??
      envVariable("AWS_DEFAULT_REGION") ??
      profile?.region ??
      "us-east-1",
    defaultsMode: "standard",
    maxAttempts: 1,
    requestHandler: {
      connectionTimeout: silenceMs,
      socketTimeout: silenceMs,
      httpAgent: new PlainAgent({ keepAlive: true, lookup: createNodeJsDnsLookup() }),
      httpsAgent: new Agent({ keepAlive: true, lookup: createNodeJsDnsLookup(), ...ca }),
    },
  } as const;
  return new S3Client({
    ...shared,
    region: bucketRegion ?? shared.region,
    ...(endpoint !== undefined && { endpoint }),
    forcePathStyle: endpoint !== undefined || profile?.services !== undefined,
    credentials: chooseCredentials(settings, profile ?? {}, shared),
    // Many S3-compatible servers reject AWS's newer checksums and the header "Expect: 100-continue".
    requestChecksumCalculation: "WHEN_REQUIRED",
    responseChecksumValidation: "WHEN_REQUIRED",
    expectContinueHeader: false,
    // Silence the SDK, which would print a line to the console for each failed upload.
    logger: { debug() {}, info() {}, warn() {}, error() {} },
  });
}

/**
 * Returns the first source of AWS credentials that is configured. There is no fallback if that source fails, because
 * the next source could log in as a different AWS identity.
 */
function chooseCredentials(
  settings: S3Settings,
  profile: Profile,
  clientConfig: S3ClientConfig,
): Credentials {
  const [accessKeyId, secretAccessKey] = [
    envVariable("AWS_ACCESS_KEY_ID"),
    envVariable("AWS_SECRET_ACCESS_KEY"),
  ];
  if (accessKeyId !== undefined || secretAccessKey !== undefined) {
    if (accessKeyId === undefined || secretAccessKey === undefined) {
      throw invalidSettingError("set both AWS_ACCESS_KEY_ID and AWS_SECRET_ACCESS_KEY, or neither");
    }
    const sessionToken = envVariable("AWS_SESSION_TOKEN");
    return { accessKeyId, secretAccessKey, ...(sessionToken === undefined ? {} : { sessionToken }) };
  }
  if (envVariable("AWS_WEB_IDENTITY_TOKEN_FILE") !== undefined) {
    if (envVariable("AWS_ROLE_ARN") === undefined)
      throw invalidSettingError("AWS_WEB_IDENTITY_TOKEN_FILE needs AWS_ROLE_ARN");
    return withProviderNameInErrors("web identity", fromTokenFile({ clientConfig }));
  }
  if (Object.keys(profile).some((field) => CREDENTIAL_FIELDS.test(field))) {
    return withProviderNameInErrors("the profile", fromIni({ clientConfig, ignoreCache: true }));
  }
  if (
    envVariable("AWS_CONTAINER_CREDENTIALS_FULL_URI") ??
    envVariable("AWS_CONTAINER_CREDENTIALS_RELATIVE_URI")
  ) {
    return withProviderNameInErrors("the container", fromHttp({}));
  }
  if (settings.usesInstanceMetadata)
    return withProviderNameInErrors("instance metadata", fromInstanceMetadata());
  throw invalidSettingError(
    "there are no credentials for S3: set AWS_ACCESS_KEY_ID and AWS_SECRET_ACCESS_KEY, or AWS_PROFILE, " +
      "or AWS_WEB_IDENTITY_TOKEN_FILE and AWS_ROLE_ARN, or give --s3-instance-metadata",
  );
}

/** Wraps a credentials provider so that its errors name `source`, and are not mistaken for errors from the bucket. */
function withProviderNameInErrors<T>(source: string, provider: () => Promise<T>): () => Promise<T> {
  return () =>
    provider().catch((error: unknown) => {
      throw new RaftKvError("unavailable", `no credentials from ${source}: ${describeError(error)}`);
    });
}

async function readCa(file: string): Promise<string> {
  const text = await readFile(file).then(pemText, (error: unknown) => {
    throw invalidSettingError(`cannot read the CA of S3: ${describeError(error)}`);
  });
  if (text.includes("-----BEGIN CERTIFICATE-----")) return text.trim();
  throw invalidSettingError(`${file} has no certificate in PEM format`);
}

/**
 * Returns an environment variable, or undefined if it is empty. It is trimmed, because Kubernetes secrets often end in
 * a newline.
 */
function envVariable(name: string): string | undefined {
  return process.env[name]?.trim() || undefined;
}

function invalidSettingError(message: string): RaftKvError {
  return new RaftKvError("failedPrecondition", message);
}
