/** Why a folder cannot be created or written. On a read-only disk, a recursive `mkdir` of Node.js reports ENOENT. */
export function explainWriteError(error: unknown): string {
  const { code, syscall } = error as NodeJS.ErrnoException
  const isReadOnly = code === 'EROFS' || (code === 'ENOENT' && syscall === 'mkdir')
  return isReadOnly ? `its disk may be read-only (${code})` : String(error)
}
