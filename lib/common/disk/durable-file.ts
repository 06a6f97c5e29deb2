import { constants, fsync, futimes, type Stats } from 'node:fs'
import { chmod, lchown, lutimes, open } from 'node:fs/promises'
import { promisify } from 'node:util'

/** A new file whose content must survive a machine crash. Most methods match those of `FileHandle`. */
export interface DurableFile {
  writeFile(data: string | Uint8Array): Promise<void>
  /**
   * Appends data. Unlike `writeFile`, it doesn't split large data into several writes, between which the process could
   * exit.
   */
  append(data: Uint8Array): Promise<void>
  chown(uid: number, gid: number): Promise<void>
  chmod(mode: number): Promise<void>
  utimes(accessedS: number, modifiedS: number): Promise<void>
  stat(): Promise<Stats>
  /** Resolves when everything written so far has been flushed to disk. */
  sync(): Promise<void>
  close(): Promise<void>
}

export function isPermissionModelEnabled(): boolean {
  return 'permission' in process
}

/**
 * Creates a file. Use it instead of `open` if you need `sync` or file attributes, because the Node.js permission model
 * denies those operations on an open file, and Yarn Plug'n'Play handles lack some of them.
 */
export async function createDurableFile(path: string, flags: 'w' | 'wx' | 'ax', mode: number): Promise<DurableFile> {
  const { O_WRONLY, O_CREAT, O_TRUNC, O_EXCL, O_APPEND, O_SYNC } = constants
  const synchronous = O_WRONLY | O_CREAT | O_SYNC | { w: O_TRUNC, wx: O_EXCL, ax: O_EXCL | O_APPEND }[flags]
  const file = await open(path, isPermissionModelEnabled() ? synchronous : flags, mode)
  const common = {
    writeFile: (data: string | Uint8Array) => file.writeFile(data),
    append: async (data: Uint8Array) => {
      for (let at = 0; at < data.length;) at += (await file.write(data, at, data.length - at)).bytesWritten
    },
    stat: () => file.stat(),
    close: () => file.close(),
  }
  if (isPermissionModelEnabled()) {
    return {
      ...common,
      chown: (uid, gid) => lchown(path, uid, gid),
      chmod: (bits) => chmod(path, bits),
      utimes: (accessedS, modifiedS) => lutimes(path, accessedS, modifiedS),
      // With `O_SYNC`, every write has already been flushed to disk.
      sync: () => Promise.resolve(),
    }
  }
  return {
    ...common,
    chown: (uid, gid) => file.chown(uid, gid),
    chmod: (bits) => file.chmod(bits),
    utimes: (accessedS, modifiedS) => promisify(futimes)(file.fd, accessedS, modifiedS),
    sync: () => promisify(fsync)(file.fd),
  }
}
