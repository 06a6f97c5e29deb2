import { closeSync, openSync, readFileSync, rmSync, writeSync } from 'node:fs'
import { join, resolve } from 'node:path'
import { createDebug } from '../../common/debug.js'
import { warnOnce } from '../../common/warnings.js'
import { defaultSocketDir } from '../names.js'

const log = createDebug('telepathine:netcluster')

const countBytes = 6

/**
 * A file in the socket directory that records how many messages the server has addressed to one agent connection, so
 * that the agent can count the ones it missed.
 *
 * The server can't send this number over a full socket, and can't send it later if it is killed. It therefore writes
 * the count to this file whenever a message has to be buffered or dropped. When the connection closes, the agent
 * compares the file with its own count. Windows has no socket directory, so it has no count files either.
 */
export class MessageCountFile {
  readonly #path: string
  #fd: number | undefined
  #isWritable = process.platform !== 'win32'

  /** @param uuid the connection's ID */
  constructor(socketdir: string | undefined, uuid: string) {
    this.#path = join(resolve(socketdir ?? defaultSocketDir()), `${encodeURIComponent(uuid)}.tally`)
  }

  /**
   * Writes the message count to the file. This is synchronous, because the server may acknowledge the counted messages
   * to their sender immediately afterwards.
   */
  write(count: number): void {
    if (!this.#isWritable) return
    const bytes = Buffer.alloc(countBytes)
    bytes.writeUIntBE(count, 0, countBytes)
    try {
      this.#fd ??= openSync(this.#path, 'w', 0o600)
      writeSync(this.#fd, bytes, 0, countBytes, 0)
    } catch (error) {
      const effect = 'if this server is killed, a slow agent will not learn how many messages it missed'
      warnOnce('tally', `cannot write to socketdir (${String(error)}): ${effect}`)
    }
  }

  /** Stops writing, and deletes the file unless the agent still needs it. */
  close({ isNeeded }: { isNeeded: boolean }): void {
    this.#isWritable = false
    if (this.#fd === undefined) return
    closeSync(this.#fd)
    this.#fd = undefined
    if (!isNeeded) this.readAndDelete()
  }

  /** Returns the count and deletes the file. Returns 0 if there is no file. */
  readAndDelete(): number {
    try {
      const bytes = readFileSync(this.#path)
      rmSync(this.#path, { force: true })
      return bytes.length === countBytes ? bytes.readUIntBE(0, countBytes) : 0
    } catch (error) {
      log('cannot read the tally: %s', (error as Error).message)
      return 0
    }
  }
}
