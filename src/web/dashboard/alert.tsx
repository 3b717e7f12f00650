export function Alert({ error }: { readonly error: string | null }) {
  return error === null ? null : (
    <p class="notice bad" role="alert">
      {error}
    </p>
  );
}
