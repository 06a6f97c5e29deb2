/** The processes of a queue communicate with a line-based text protocol. */
import type { Socket } from 'node:net'

const maxLineBytes = 4_096

/** Calls `onLine` with each line received. Destroys the socket if a line is too long, and ignores socket errors. */
export function readLines(socket: Socket, onLine: (line: string) => void): void {
  let rest = ''
  socket.setEncoding('utf8')
  socket.on('error', () => undefined)
  socket.on('data', (text: string) => {
    const lines = (rest + text).split('\n')
    rest = lines.pop() as string
    if (rest.length > maxLineBytes) socket.destroy()
    for (const line of lines) onLine(line)
  })
}
