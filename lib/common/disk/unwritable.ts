/**
 * Explains why a directory can't be created or written. On a read-only disk, Node.js reports ENOENT for a recursive
 * `mkdir`.
 */
export function explainWriteError(error: unknown): string {
  const { code, syscall } = error as NodeJS.ErrnoException
  const isReadOnly = code === 'EROFS' || (code === 'ENOENT' && syscall === 'mkdir')
  return isReadOnly ? `its disk may be read-only (${code})` : String(error)
}
