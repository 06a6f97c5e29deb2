import { closeSync, openSync, readFileSync, rmSync, writeSync } from 'node:fs'
import { join, resolve } from 'node:path'
import { createDebug } from '../../common/debug.js'
import { warnOnce } from '../../common/warnings.js'
import { defaultSocketDir } from '../names.js'

const log = createDebug('telepathine:netcluster')

const countBytes = 6

/**
 * The number of messages that the server has had for one connection, in a file beside the sockets.
 *
 * A full socket cannot carry the number of messages that wait behind it, and a killed server cannot send it later. So
 * the server writes the tally whenever the socket does not take a message. When the connection ends, the agent compares
 * it with its own count. On Windows there is no folder, and no tally.
 */
export class MessageCountFile {
  readonly #path: string
  #fd: number | undefined
  #isWritable = process.platform !== 'win32'

  /** @param uuid of the connection */
  constructor(socketdir: string | undefined, uuid: string) {
    this.#path = join(resolve(socketdir ?? defaultSocketDir()), `${encodeURIComponent(uuid)}.tally`)
  }

  /** Writes the count. It is synchronous, because the messages may be confirmed to their sender next. */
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

  /** Ends the writing. The file stays only if the agent still needs it. */
  close({ isNeeded }: { isNeeded: boolean }): void {
    this.#isWritable = false
    if (this.#fd === undefined) return
    closeSync(this.#fd)
    this.#fd = undefined
    if (!isNeeded) this.readAndDelete()
  }

  /** Returns the count and removes the file; 0 without one. */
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
