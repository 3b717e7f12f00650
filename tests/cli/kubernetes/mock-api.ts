/** An API server with one namespace, and the files of a service account for it. */
import type { KubernetesConnectionSettings, ApiObject } from "../../../src/cli/kubernetes/api.ts";
import { createCa, createCertificate } from "../../../src/cli/shared/certificates.ts";
import { temporaryDirectory } from "../temporary-directory.ts";

const PATH = /^\/(?:api\/v1(?!.*statefulsets)|apis\/apps\/v1)\/namespaces\/storage\/(\w+)\/?(.*)$/;

class WatchedObjects extends Map<string, ApiObject> {
  /** The key of each open watch. */
  readonly #watches = new Map<ReadableStreamDefaultController<string>, string>();

  override set(key: string, object: ApiObject): this {
    this.#notify(key, "MODIFIED");
    return super.set(key, object);
  }

  override delete(key: string): boolean {
    this.#notify(key, "DELETED");
    return super.delete(key);
  }

  watch(key: string): ReadableStream<string> {
    let own: ReadableStreamDefaultController<string>;
    return new ReadableStream({
      start: (stream) => {
        own = stream;
        this.#watches.set(stream, key);
        stream.enqueue("\n");
      },
      cancel: () => void this.#watches.delete(own),
    });
  }

  endWatches(): void {
    for (const stream of this.#watches.keys()) stream.close();
    this.#watches.clear();
  }

  #notify(key: string, type: string): void {
    for (const [stream, watched] of this.#watches)
      if (watched === key) stream.enqueue(`${JSON.stringify({ type })}\n`);
  }
}

export interface MockApi extends AsyncDisposable {
  readonly access: KubernetesConnectionSettings;
  /** By "RESOURCE/NAME". */
  readonly objects: WatchedObjects;
  token: string;
  /** Those that are no watches. */
  readonly calls: Headers[];
  allowsWatches: boolean;
  watchCalls: number;
  /** Can replace the answer to a call that has taken effect. */
  deliver: (response: Response, request: Request) => Response | Promise<Response>;
}

export async function mockApi(
  certifiedHost: string = "127.0.0.1",
  host: string = "127.0.0.1",
): Promise<MockApi> {
  const directory = await temporaryDirectory();
  const ca = await createCa();
  for (const [name, text] of Object.entries({ "ca.crt": ca.cert, token: "first", namespace: "storage" }))
    await Bun.write(`${directory.path}/${name}`, text);
  let version = 0;

  async function answer(request: Request): Promise<Response> {
    const { pathname, searchParams } = new URL(request.url);
    const [, resource, nameInPath] = PATH.exec(pathname) ?? [];
    const sent = request.method === "GET" ? null : ((await request.json()) as ApiObject);
    const name = (request.method === "POST" ? sent?.metadata.name : nameInPath) ?? "";
    const refusal = (status: number, message: string): Response =>
      Response.json({ message, details: { name } }, { status });
    if (request.headers.get("authorization") !== `Bearer ${api.token}`) return refusal(401, "Unauthorized");
    if (searchParams.has("watch")) {
      api.watchCalls += 1;
      const key = `${resource}/${searchParams.get("fieldSelector")?.replace("metadata.name=", "")}`;
      return api.allowsWatches ? new Response(api.objects.watch(key)) : refusal(403, "forbidden");
    }
    api.calls.push(request.headers);
    const stored = api.objects.get(`${resource}/${name}`);
    if (stored === undefined && request.method !== "POST") return refusal(404, "not found");
    if (sent === null) return Response.json(stored);
    if (sent.metadata.resourceVersion !== stored?.metadata.resourceVersion) return refusal(409, "conflict");
    const next = { ...sent, metadata: { name, resourceVersion: String(++version) } };
    api.objects.set(`${resource}/${name}`, next);
    return Response.json(next);
  }

  const server = Bun.serve({
    hostname: host,
    port: 0,
    idleTimeout: 0,
    tls: await createCertificate(ca, { commonName: "api", hosts: [certifiedHost], validityDays: 1 }),
    fetch: async (request): Promise<Response> => api.deliver(await answer(request), request),
  });
  const api: MockApi = {
    access: { host, port: server.port ?? 0, serviceAccountDirectory: directory.path, timeoutMs: 60_000 },
    objects: new WatchedObjects().set("statefulsets/kv", { metadata: { name: "kv" }, spec: { replicas: 3 } }),
    calls: [],
    allowsWatches: true,
    watchCalls: 0,
    token: "first",
    deliver: (response) => response,
    async [Symbol.asyncDispose]() {
      void server.stop(true);
      await directory[Symbol.asyncDispose]();
    },
  };
  return api;
}
