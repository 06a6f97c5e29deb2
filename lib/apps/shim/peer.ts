/** Communication with the peer that started this process. */
import { existsSync, readFileSync, statSync } from 'node:fs'
import { deserialize, serialize } from 'node:v8'
import type { AppError, ChildMessage, FlushReply, ShimSettings } from '../process/child.js'

export const settings = JSON.parse(process.env['TELEPATHINE_SHIM'] ?? '{}') as ShimSettings
export const originalSend = process.send?.bind(process) as (...values: unknown[]) => boolean
const peerUid = process.geteuid?.() ?? 0

/** Sends a message, unless the IPC channel has closed. */
export function postToPeer(message: ChildMessage | FlushReply): void {
  if (process.connected) originalSend(message, ignore)
}

/** Copies a value as the IPC channel would, because the app may mutate it before it is sent. */
export function copyForPeer<T>(value: T): T {
  return (settings.isJSON ? JSON.parse(JSON.stringify(value)) : deserialize(serialize(value))) as T
}

export function toAppError(error: unknown): AppError {
  const { name = 'Error', message = error, code } = Object(error) as Record<string, unknown>
  return { name: String(name), message: String(message), code: typeof code === 'string' ? code : undefined }
}

/** Whether the peer has cancelled a task, even if the cancellation is still in the IPC channel. */
export function isCancelled(id: number): boolean {
  const { cancelFile } = settings
  try {
    // Check the owner, because any user can create files in the temporary directory.
    const isFromPeer = existsSync(cancelFile) && statSync(cancelFile).uid === peerUid
    return isFromPeer && readFileSync(cancelFile, 'latin1').includes(`<${id}>`)
  } catch {
    // The peer has just removed the file, or the app lacks the permission to read it.
    return false
  }
}

/**
 * Whether the peer has created the stop file, which means that no more tasks may start. A file is used because an IPC
 * message would be queued behind those tasks.
 */
export function stopFileExists(): boolean {
  return process.permission?.has('fs.read', settings.stopFile) !== false && existsSync(settings.stopFile)
}

export function ignore(): void {}
