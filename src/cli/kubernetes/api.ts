/** A client of the Kubernetes API for a process in a pod. It uses the pod's service account and namespace. */
import { readFile } from "node:fs/promises";
import { isIP } from "node:net";
import { join } from "node:path";
import { formatAddress } from "../../base/config/peers.ts";
import { describeError, RaftKvError } from "../../base/errors.ts";
import { OS_NAME_SERVICE } from "../../net/dialing/os-network.ts";
import { RAFTKV_VERSION } from "../commands/version.ts";
import { jittered } from "./pacing.ts";

const SERVICE_ACCOUNT_DIRECTORY = "/var/run/secrets/kubernetes.io/serviceaccount";
const DEFAULT_API_TIMEOUT_MS = 3000;
const MAX_ERROR_MESSAGE_LENGTH = 400;
/** As in client-go, a watch lasts five to ten minutes. */
const MAX_WATCH_DURATION_MS = 600_000;
const MAX_WATCH_RETRY_AFTER_MS = 60_000;
/** After a scale-down, the surplus pods run for only 20 s, and the leader must read the new size well before that. */
const MAX_CALL_RETRY_AFTER_MS = 5000;
const USER_AGENT = `raftkv/${RAFTKV_VERSION} (${process.platform}/${process.arch})`;

const NOT_FOUND = 404;
const CONFLICT = 409;
const TOO_MANY_REQUESTS = 429;

const API_PATH_BY_RESOURCE = {
  configmaps: "api/v1",
  pods: "api/v1",
  secrets: "api/v1",
  statefulsets: "apis/apps/v1",
} as const;

export type Resource = keyof typeof API_PATH_BY_RESOURCE;
export type StringMap = Readonly<Record<string, string>>;

/** The fields of a Kubernetes object that RaftKV uses. */
export interface ApiObject {
  readonly metadata: {
    readonly name: string;
    readonly resourceVersion?: string;
    readonly annotations?: StringMap;
    readonly labels?: StringMap;
    readonly deletionTimestamp?: string;
  };
  readonly spec?: {
    readonly replicas?: number;
    readonly ordinals?: { readonly start?: number };
    readonly volumes?: readonly { readonly name: string; readonly emptyDir?: object }[];
  };
  readonly status?: {
    readonly replicas?: number;
    readonly readyReplicas?: number;
    readonly updatedReplicas?: number;
    readonly updateRevision?: string;
    readonly containerStatuses?: readonly { readonly containerID?: string; readonly restartCount: number }[];
  };
  readonly type?: string;
  readonly data?: StringMap;
}

export interface KubernetesConnectionSettings {
  readonly host: string;
  readonly port: number;
  /** The service account's directory, with the files token, namespace and ca.crt. */
  readonly serviceAccountDirectory: string;
  readonly timeoutMs: number;
}

/** Returns the in-cluster API address and service account. Throws RaftKvError outside a pod. */
export function inClusterConnectionSettings(
  variables: NodeJS.ProcessEnv = process.env,
): KubernetesConnectionSettings {
  const { KUBERNETES_SERVICE_HOST: host, KUBERNETES_SERVICE_PORT: port } = variables;
  if (host && port)
    return {
      host,
      port: Number(port),
      serviceAccountDirectory: SERVICE_ACCOUNT_DIRECTORY,
      timeoutMs: DEFAULT_API_TIMEOUT_MS,
    };
  const why = "KUBERNETES_SERVICE_HOST or KUBERNETES_SERVICE_PORT is not set";
  throw new RaftKvError("failedPrecondition", `this process must run in a pod of Kubernetes, but ${why}`);
}

/** A minimal Kubernetes API client. Failed calls reject with RaftKvError "unavailable". A failed write may have taken effect. */
export class KubernetesApi {
  readonly #connectionSettings: KubernetesConnectionSettings;
  #failedCallCount = 0;
  /**
   * The earliest time for the next request, from the last Retry-After header. It is kept for each verb and resource,
   * because the API server can refuse one and serve the others. It refuses only watches while its cache starts.
   */
  readonly #retryAtMsByKind = new Map<string, number>();

  constructor(access: KubernetesConnectionSettings) {
    this.#connectionSettings = access;
  }

  /** Resolves to null if the object does not exist. */
  get(resource: Resource, name: string): Promise<ApiObject | null> {
    return this.#call("GET", resource, { metadata: { name } }, [NOT_FOUND]);
  }

  /** Resolves to false if the object exists. */
  async create(resource: Resource, object: ApiObject): Promise<boolean> {
    return (await this.#call("POST", resource, object, [CONFLICT])) !== null;
  }

  /** Resolves to false if the object is gone, or no longer has this resourceVersion. */
  async replace(resource: Resource, object: ApiObject): Promise<boolean> {
    return (await this.#call("PUT", resource, object, [NOT_FOUND, CONFLICT])) !== null;
  }

  /** Calls `onChange` when the watch has opened, and whenever the object may have changed. Resolves when the server ends the watch. */
  async watch(resource: Resource, name: string, stop: AbortSignal, onChange: () => void): Promise<void> {
    const seconds = Math.round(jittered(MAX_WATCH_DURATION_MS) / 1000);
    const query = new URLSearchParams({
      watch: "true",
      // This selector lets an RBAC Role grant the watch for just this object name.
      fieldSelector: `metadata.name=${name}`,
      // With version "0", the API server answers from its cache instead of its store.
      resourceVersion: "0",
      timeoutSeconds: String(seconds),
    });
    const signal = AbortSignal.any([
      stop,
      AbortSignal.timeout(1000 * seconds + this.#connectionSettings.timeoutMs),
    ]);
    try {
      const response = await this.#sendObeyingRetryAfter({
        method: "GET",
        resource,
        isWatch: true,
        urlSuffix: `?${query}`,
        signal,
      });
      if (!response.ok) throw new Error(await response.text());
      onChange();
      for await (const _ of response.body ?? []) onChange();
    } catch (cause) {
      throw apiCallError("watch", resource, name, cause);
    }
  }

  /** Makes one API call, and resolves to the returned object; to null if the HTTP status is in `refusals`. */
  async #call(
    method: string,
    resource: Resource,
    object: ApiObject,
    refusals: readonly number[],
  ): Promise<ApiObject | null> {
    const { name } = object.metadata;
    try {
      const response = await this.#sendObeyingRetryAfter({
        method,
        resource,
        urlSuffix: method === "POST" ? "" : `/${encodeURIComponent(name)}`,
        signal: AbortSignal.timeout(this.#connectionSettings.timeoutMs),
        ...(method !== "GET" && { body: JSON.stringify(object) }),
      });
      const text = await response.text();
      const isJson = response.headers.get("content-type")?.startsWith("application/json") === true;
      const answer = (isJson ? JSON.parse(text) : {}) as Partial<ApiObject> & Partial<ApiErrorStatus>;
      if (response.ok && answer.metadata?.name === name) return answer as ApiObject;
      // Trust the status only if the response names this object. A 404 from a load balancer, or for an unknown path,
      // does not mean that the object is missing.
      if (refusals.includes(response.status) && answer.details?.name === name) return null;
      throw new Error(
        `status ${response.status}: ${answer.message?.slice(0, MAX_ERROR_MESSAGE_LENGTH) ?? "unexpected answer"}`,
      );
    } catch (cause) {
      this.#failedCallCount += 1;
      throw apiCallError(method === "GET" ? "read" : "write", resource, name, cause);
    }
  }

  /** Sends a request, obeying Retry-After. Only a throttled call (429) is retried, because it had no effect. */
  async #sendObeyingRetryAfter(request: ApiRequest): Promise<Response> {
    const endMs = performance.now() + this.#connectionSettings.timeoutMs;
    const kind = `${request.isWatch ? "WATCH" : request.method} ${request.resource}`;
    const maxPauseMs = request.isWatch ? MAX_WATCH_RETRY_AFTER_MS : MAX_CALL_RETRY_AFTER_MS;
    const retryAtMs = (): number => this.#retryAtMsByKind.get(kind) ?? 0;
    while (retryAtMs() < endMs) {
      const waitMs = retryAtMs() - performance.now();
      if (waitMs > 0) await Bun.sleep(waitMs);
      const response = await this.#send(request);
      const pauseMs = 1000 * Number(response.headers.get("retry-after"));
      if (response.ok || !(pauseMs > 0)) return response;
      this.#retryAtMsByKind.set(kind, performance.now() + Math.min(pauseMs, maxPauseMs));
      if (response.status !== TOO_MANY_REQUESTS) return response;
      await response.body?.cancel();
    }
    throw new Error("the API server has asked for a pause with Retry-After");
  }

  async #send({ method, resource, urlSuffix, body, signal }: ApiRequest): Promise<Response> {
    const { host, port, serviceAccountDirectory } = this.#connectionSettings;
    // The kubelet replaces the token before it expires, so each call reads the files.
    const read = async (name: string): Promise<string> =>
      (await readFile(join(serviceAccountDirectory, name), "utf8")).trim();
    const [token, namespace, ca] = await Promise.all([read("token"), read("namespace"), read("ca.crt")]);
    const server = formatAddress({ host: await this.#resolveApiServerIp(), port });
    const collection = `https://${server}/${API_PATH_BY_RESOURCE[resource]}/namespaces/${namespace}/${resource}`;
    return fetch(collection + urlSuffix, {
      method,
      headers: {
        host: formatAddress({ host, port }),
        authorization: `Bearer ${token}`,
        "user-agent": USER_AGENT,
        accept: "application/json",
        "content-type": "application/json",
      },
      // Writes use a new connection. If a reused connection broke, fetch could resend the write, and get a conflict
      // with its first attempt.
      ...(body !== undefined && { body, keepalive: false }),
      tls: { ca, rejectUnauthorized: true, ...(isIP(host) === 0 && { serverName: host }) },
      proxy: false,
      redirect: "error",
      // Disable fetch's idle timeout, which would end a quiet watch.
      timeout: false,
      signal,
    });
  }

  /**
   * Resolves to an IP address of the API server. Some Kubernetes providers give pods only its host name. `fetch` could
   * look that name up, but its resolver could block the threads that also sync the Raft log.
   */
  async #resolveApiServerIp(): Promise<string> {
    const { host } = this.#connectionSettings;
    if (isIP(host) !== 0) return host;
    const addresses = await OS_NAME_SERVICE.lookUp(host);
    const address = addresses[this.#failedCallCount % addresses.length];
    if (address === undefined) throw new Error(`${host} has no address`);
    return address;
  }
}

function apiCallError(verb: string, resource: Resource, name: string, cause: unknown): RaftKvError {
  return new RaftKvError(
    "unavailable",
    `cannot ${verb} ${resource}/${name} in Kubernetes: ${describeError(cause)}`,
    { cause },
  );
}

interface ApiRequest {
  readonly method: string;
  readonly resource: Resource;
  readonly isWatch?: boolean;
  /** The path or query that is appended to the collection's URL. */
  readonly urlSuffix: string;
  readonly body?: string;
  readonly signal: AbortSignal;
}

/** The answer to a call that has failed. */
interface ApiErrorStatus {
  readonly message: string;
  readonly details: { readonly name?: string };
}
