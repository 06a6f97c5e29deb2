import { constants, fsync, futimes, type Stats } from 'node:fs'
import { chmod, lchown, lutimes, open } from 'node:fs/promises'
import { promisify } from 'node:util'

/** A new file whose content must survive a crash of the machine. Most methods are those of a `FileHandle`. */
export interface DurableFile {
  writeFile(data: string | Uint8Array): Promise<void>
  /** Unlike `writeFile`, it doesn't split large data, so an exit cannot come between two parts. */
  append(data: Uint8Array): Promise<void>
  chown(uid: number, gid: number): Promise<void>
  chmod(mode: number): Promise<void>
  utimes(accessedS: number, modifiedS: number): Promise<void>
  stat(): Promise<Stats>
  /** Resolves when all that was written is on the disk. */
  sync(): Promise<void>
  close(): Promise<void>
}

/** Whether the permission model of Node.js is enabled. */
export function isPermissionModelEnabled(): boolean {
  return 'permission' in process
}

/**
 * Creates a file. Use it instead of `open` wherever `sync` or attributes are needed: the permission model of Node.js
 * denies those on an open file, and the handles of Yarn's Plug'n'Play lack some.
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
      // with O_SYNC each write has waited for the disk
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
