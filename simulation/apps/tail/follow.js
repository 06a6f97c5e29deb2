// Like `tail -f`: given `{ file, from }`, sends the file's lines from byte offset `from` (by default, the end of the
// file), and then each line that is appended. In a plain child process, which has no `process.send.forTask`, it
// never stops.
import { open, stat } from 'node:fs/promises'

const pollMs = 100

process.on('message', ({ file, from }) => {
  const reply = process.send.forTask?.() ?? process.send.bind(process)
  follow(file, from, reply).catch((error) => reply({ error: error.message }))
})

async function follow(file, from, reply) {
  let at = from ?? (await stat(file)).size
  // A chunk can end in the middle of a character.
  const decoder = new TextDecoder()
  let rest = ''
  for (;;) {
    if (reply.signal?.aborted) return
    const { size } = await stat(file)
    // The file was truncated.
    if (size < at) at = 0
    if (size > at) {
      const handle = await open(file)
      const { buffer, bytesRead } = await handle.read(Buffer.alloc(Math.min(size - at, 65_536)), 0, null, at)
      await handle.close()
      at += bytesRead
      const lines = (rest + decoder.decode(buffer.subarray(0, bytesRead), { stream: true })).split('\n')
      rest = lines.pop() ?? ''
      for (const line of lines) reply(line)
    } else {
      await new Promise((resolve) => setTimeout(resolve, pollMs))
    }
  }
}
