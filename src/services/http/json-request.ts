/** Parses requests in the JSON form of protobuf, of which protobufjs knows only a part. */
import protobuf from "protobufjs";

const fieldsByName = new Map<protobuf.Type, Map<string, protobuf.Field>>();

/** Returns the encoded message. Throws if the text is not one of this type. */
export function encodeJson(type: protobuf.Type, text: string): Uint8Array {
  return type.encode(type.fromObject(messageOf(type, JSON.parse(text, revive)))).finish();
}

function revive(_name: string, value: unknown, context?: { readonly source?: string }): unknown {
  // A number would round the id of a lease.
  const isLong =
    typeof value === "number" && !Number.isSafeInteger(value) && /^-?\d{1,20}$/.test(context?.source ?? "");
  return isLong ? context?.source : value;
}

/** Accepts both names of each field: "range_end" and "rangeEnd". */
function messageOf(type: protobuf.Type, json: unknown): Record<string, unknown> {
  if (typeof json !== "object" || json === null || Array.isArray(json))
    throw new Error(`${type.name} must be an object`);
  const message: Record<string, unknown> = {};
  for (const [name, value] of Object.entries(json)) {
    const field = fieldOf(type, name);
    if (field === undefined || value === null) continue;
    message[field.name] =
      field.repeated && Array.isArray(value)
        ? value.map((each) => valueOf(field, each))
        : valueOf(field, value);
  }
  return message;
}

function fieldOf(type: protobuf.Type, name: string): protobuf.Field | undefined {
  let fields = fieldsByName.get(type);
  if (fields === undefined) {
    fields = new Map();
    for (const field of type.fieldsArray)
      fields.set(field.name, field).set(protobuf.util.camelCase(field.name), field);
    fieldsByName.set(type, fields);
  }
  return fields.get(name);
}

function valueOf({ name, type, resolvedType }: protobuf.Field, value: unknown): unknown {
  if (resolvedType instanceof protobuf.Type) return messageOf(resolvedType, value);
  // Protobufjs takes an object with a length for bytes, and would allocate that many.
  if (typeof value === "object") throw new Error(`${name} must be a single value`);
  if (type !== "bytes") return value;
  if (typeof value !== "string") throw new Error(`${name} must be base64`);
  return Uint8Array.fromBase64(value, { alphabet: /[-_]/.test(value) ? "base64url" : "base64" });
}
