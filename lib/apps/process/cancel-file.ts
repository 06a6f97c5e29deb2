import { randomUUID } from 'node:crypto'
import { closeSync, openSync, rmSync, writeSync } from 'node:fs'
import { tmpdir } from 'node:os'
import { resolve } from 'node:path'
import { createDebug } from '../../common/debug.js'

const log = createDebug('telepathine:apps')

/**
 * A temporary file that lists the cancelled tasks that an app hasn't acknowledged yet. The shim in the app's process
 * checks the file before it starts a task. The IPC channel isn't fast enough for this, because a cancellation can be
 * queued behind large inputs, and isn't read while the app blocks its event loop.
 */
export class CancelFile {
  readonly path = resolve(tmpdir(), `telepathine-cancelled-${randomUUID()}`)
  #fd: number | undefined

  /** Adds a task ID. If the file can't be written, the app learns of the cancellation only through the IPC channel. */
  add(id: number): void {
    try {
      this.#fd ??= openSync(this.path, 'wx', 0o644)
      writeSync(this.#fd, `<${id}>`)
    } catch (error) {
      log('%s', error)
    }
  }

  clear(): void {
    const fd = this.#fd
    if (fd === undefined) return
    this.#fd = undefined
    try {
      closeSync(fd)
      rmSync(this.path)
    } catch (error) {
      log('%s', error)
    }
  }
}
