/**
 * Runs the store, an agent and a restore against a real S3 server on loopback:
 *
 *   make build && bun tests/conformance/s3.ts
 *
 * It needs minio on the PATH. conda-forge has it:
 *
 *   micromamba create --prefix ~/minio --channel conda-forge minio-server
 */
import { deepEqual, equal, match, rejects } from "node:assert/strict";
import { randomBytes } from "node:crypto";
import { join } from "node:path";
import { CreateBucketCommand, ListMultipartUploadsCommand } from "@aws-sdk/client-s3";
import { generateX25519Identity } from "age-encryption";
import { contentToBuffer } from "../../src/backup/objects/object-store.ts";
import { createS3Client, type S3Settings } from "../../src/backup/objects/s3/s3-client.ts";
import { S3Store } from "../../src/backup/objects/s3/s3-store.ts";
import { createCa, createCertificate } from "../../src/cli/shared/certificates.ts";
import { checkStoreContract } from "../backup/objects/store-contract.ts";
import { freePort } from "../cli/fake-frontend.ts";
import { temporaryDirectory } from "../cli/temporary-directory.ts";
import { Deployment } from "../harness/deployment.ts";
import { EXECUTABLE } from "../harness/programs.ts";
import { waitFor } from "../harness/waiting.ts";
import { finish, reportCase, run } from "./cases.ts";

const BUCKET = "backups";
const USER = "raftkv";
const PASSWORD = randomBytes(16).toString("hex");
/** A page of a listing has 1000. */
const MANY_OBJECTS = 1010;

/** A server with TLS and a private CA. It keeps its port and its data when it is started again. */
class Minio implements AsyncDisposable {
  readonly settings: S3Settings & { readonly endpoint: string; readonly caFile: string };
  readonly #directory: string;
  #process: Bun.Subprocess | null = null;

  constructor(directory: string, port: number) {
    const caFile = join(directory, "ca.crt");
    this.settings = {
      endpoint: `https://127.0.0.1:${port}`,
      region: null,
      caFile,
      usesInstanceMetadata: false,
    };
    this.#directory = directory;
  }

  async createCertificates(): Promise<void> {
    const ca = await createCa();
    const { cert, key } = await createCertificate(ca, {
      commonName: "minio",
      hosts: ["127.0.0.1"],
      validityDays: 1,
    });
    await Bun.write(this.settings.caFile, ca.cert);
    await Bun.write(join(this.#directory, "certs/public.crt"), cert);
    await Bun.write(join(this.#directory, "certs/private.key"), key);
  }

  async start(): Promise<void> {
    const { endpoint, caFile } = this.settings;
    const env = {
      PATH: process.env["PATH"],
      HOME: this.#directory,
      MINIO_ROOT_USER: USER,
      MINIO_ROOT_PASSWORD: PASSWORD,
      MINIO_UPDATE: "off",
      MINIO_BROWSER: "off",
    };
    const command = [
      "minio",
      "server",
      "data",
      "--quiet",
      "--certs-dir=certs",
      `--address=${new URL(endpoint).host}`,
    ];
    this.#process = Bun.spawn(command, { cwd: this.#directory, env, stdout: "ignore", stderr: "ignore" });
    const tls = { ca: await Bun.file(caFile).text() };
    await waitFor("minio serves", async () => (await fetch(`${endpoint}/minio/health/cluster`, { tls })).ok);
  }

  async [Symbol.asyncDispose](): Promise<void> {
    this.#process?.kill("SIGKILL");
    await this.#process?.exited;
  }
}

async function checkStore({ settings }: Minio): Promise<void> {
  await checkStoreContract(await S3Store.open(`s3://${BUCKET}/a store+1`, settings), 20 * 1024 * 1024);
  const uploads = new ListMultipartUploadsCommand({ Bucket: BUCKET, Prefix: "a store+1/a/base/2" });
  deepEqual((await (await createS3Client(settings, 10_000)).send(uploads)).Uploads ?? [], []);
}

async function checkPages({ settings }: Minio): Promise<void> {
  const store = await S3Store.open(`s3://${BUCKET}/pages`, settings);
  const names = Array.from({ length: MANY_OBJECTS }, (_, n) => `log/${String(n).padStart(4, "0")}`);
  for (let at = 0; at < names.length; at += 10) {
    await Promise.all(names.slice(at, at + 10).map((name) => store.put(name, Buffer.from(name))));
  }
  deepEqual(
    (await store.list("")).map(({ name }) => name),
    names,
  );
}

async function checkRefusals({ settings }: Minio): Promise<void> {
  const absent = await S3Store.open("s3://absent/a", settings);
  await rejects(contentToBuffer(absent.get("a")), { code: "failedPrecondition", message: /NoSuchBucket/ });
  const untrusting = await S3Store.open(`s3://${BUCKET}`, { ...settings, caFile: null });
  await rejects(untrusting.list(""), /--s3-ca/);
  process.env["AWS_SECRET_ACCESS_KEY"] = "wrong";
  const wrong = await S3Store.open(`s3://${BUCKET}`, settings);
  process.env["AWS_SECRET_ACCESS_KEY"] = PASSWORD;
  await rejects(wrong.list(""), { code: "permissionDenied", message: /SignatureDoesNotMatch/ });
}

async function checkAgentAndRestore(minio: Minio): Promise<void> {
  await using cleanup = new AsyncDisposableStack();
  const lost = cleanup.use(await Deployment.create());
  const restored = cleanup.use(await Deployment.create());
  const keyFile = join(restored.directory, "backup.key");
  await Bun.write(keyFile, await generateX25519Identity());
  const { endpoint, caFile } = minio.settings;
  const access = ["--s3-endpoint", endpoint, "--s3-ca", caFile];
  const archive = `s3://${BUCKET}/raftkv`;
  const options = [...access, "--archive-key", keyFile];
  const values = new Map<string, string>();
  const write = async (name: string, count: number, bytes: number): Promise<void> => {
    for (let n = 0; n < count; n += 1) {
      const value = randomBytes(bytes).toString("base64");
      await lost.put(`${name}/${n}`, value);
      values.set(`${name}/${n}`, value);
    }
  };

  await lost.startFrontend();
  await lost.startRaft(3);
  // So much that the base is uploaded in parts.
  await write("base", 24, 500_000);
  const command = [EXECUTABLE, "backup", "run", archive, ...options, "--address", lost.frontendAddress];
  const agent = Bun.spawn(command, {
    cwd: lost.directory,
    env: process.env,
    stdout: "ignore",
    stderr: "pipe",
  });
  cleanup.defer(() => agent.kill("SIGKILL"));
  const verify = [EXECUTABLE, "backup", "verify", archive, ...options];
  await waitFor("the archive has a base", async () => (await run(verify)) === null);
  await write("before", 20, 100);
  await minio[Symbol.asyncDispose]();
  await write("outage", 20, 100);
  await minio.start();
  await write("after", 20, 100);
  agent.kill("SIGTERM");
  equal(await agent.exited, 0, await agent.stderr.text());
  await lost.stopFrontend("SIGTERM");

  equal(await run(verify), null);
  const restore = [EXECUTABLE, "snapshot", "restore", archive, restored.stateDirectory];
  match((await run([...restore, ...access])) ?? "", /is encrypted: give its key/);
  equal(await run([...restore, ...options]), null);
  await restored.startFrontend("--start", "3");
  await restored.leader(3);
  for (const [key, value] of values) equal(await restored.get(key), value, key);
}

async function runCases(): Promise<void> {
  await using directory = await temporaryDirectory();
  await using minio = new Minio(directory.path, await freePort());
  // The settings of the person who runs this must not lead to a real bucket.
  for (const name of Object.keys(process.env)) if (name.startsWith("AWS_")) delete process.env[name];
  Object.assign(process.env, {
    AWS_EC2_METADATA_DISABLED: "true",
    AWS_ACCESS_KEY_ID: USER,
    AWS_SECRET_ACCESS_KEY: PASSWORD,
    AWS_CONFIG_FILE: join(directory.path, "none"),
    AWS_SHARED_CREDENTIALS_FILE: join(directory.path, "none"),
  });
  await minio.createCertificates();
  await minio.start();
  await (await createS3Client(minio.settings, 10_000)).send(new CreateBucketCommand({ Bucket: BUCKET }));
  await reportCase("S3: objects, uploads in parts, and an aborted upload", () => checkStore(minio));
  await reportCase("S3: a listing of two pages", () => checkPages(minio));
  await reportCase("S3: a missing bucket, an unknown CA and a wrong password", () => checkRefusals(minio));
  await reportCase("S3: an agent survives an outage, and its archive is restored", () =>
    checkAgentAndRestore(minio),
  );
}

if (Bun.which("minio") === null) throw new Error("minio is not on the PATH");
await runCases();
finish();
