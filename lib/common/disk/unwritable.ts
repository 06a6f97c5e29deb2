/**
 * Explains why a directory can't be created or written to. `ENOENT` from `mkdir` is treated as a read-only disk,
 * because Node.js reports that code when a recursive `mkdir` fails on such a disk.
 */
export function explainWriteError(error: unknown): string {
  const { code, syscall } = error as NodeJS.ErrnoException
  const isReadOnly = code === 'EROFS' || (code === 'ENOENT' && syscall === 'mkdir')
  return isReadOnly ? `its disk may be read-only (${code})` : String(error)
}
