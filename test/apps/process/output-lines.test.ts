import { once } from 'node:events'
import { PassThrough } from 'node:stream'
import t from 'tap'
import { OutputLineReader } from '../../../lib/apps/process/output-lines.js'
import { RateLimit } from '../../../lib/apps/process/rate-limit.js'

function printedOf() {
  const lines: string[] = []
  const clock = { now: 0 }
  const printed = new OutputLineReader(
    (line) => lines.push(line),
    () => clock.now,
  )
  const stream = new PassThrough()
  printed.read(stream)
  const write = async (...texts: (string | Buffer)[]) => {
    for (const text of texts) stream.write(text)
    await new Promise((resolve) => setImmediate(resolve))
  }
  return { lines, clock, printed, stream, write }
}

t.test('joins lines that arrive in several chunks', async (t) => {
  const { lines, stream, write } = printedOf()
  const bytes = Buffer.from('é\n')
  await write('one\ntw', 'o\r\n\n', bytes.subarray(0, 1), bytes.subarray(1), 'last')
  t.strictSame(lines, ['one', 'two', '', 'é'])
  const ended = new Promise((resolve) => stream.on('end', resolve))
  stream.end()
  await ended
  t.strictSame(lines.at(-1), 'last')
})

const limit = 64 * 1_024
const full = 'x'.repeat(limit)
const mark = '… [truncated at 64 KiB]'
const cases: [name: string, printed: string | Buffer, expected: string][] = [
  ['keeps a line of exactly 64 KiB', full, full],
  ['keeps 64 KiB of multi-byte characters', '😀'.repeat(limit / 4), '😀'.repeat(limit / 4)],
  ['counts an invalid byte as one byte', Buffer.alloc(limit, 0xff), '\ufffd'.repeat(limit)],
  ['marks a line that is one byte too long', `${full}y`, full + mark],
  ['marks a line that continues after a CR at the limit', `${full}\ry`, full + mark],
  ['truncates before a character that the limit splits', `${full.slice(3)}😀`, full.slice(3) + mark],
]

for (const [name, printed, expected] of cases) {
  t.test(name, async (t) => {
    const bytes = Buffer.concat([printed, '\n', printed, '\r\n\n', printed].map((part) => Buffer.from(part)))
    for (const size of [999, limit, limit + 1, bytes.length]) {
      const { lines, stream } = printedOf()
      for (let at = 0; at < bytes.length; at += size) stream.write(bytes.subarray(at, at + size))
      await once(stream.end(), 'close')
      t.strictSame(lines, [expected, expected, '', expected], `in chunks of ${size} bytes`)
    }
  })
}

t.test('truncates a 1 GiB line and continues with the next one', async (t) => {
  const { lines, write } = printedOf()
  await write(...Array<Buffer>(1_024).fill(Buffer.alloc(2 ** 20, 'x')), '\nnext\n')
  t.strictSame(lines, [full + mark, 'next'])
})

t.test('keeps the partial lines of two streams separate', async (t) => {
  const { lines, printed, write } = printedOf()
  const stderr = new PassThrough()
  printed.read(stderr)
  await write('out')
  await once(stderr.end('error\n'), 'close')
  await write('put\n')
  t.strictSame(lines, ['error', 'output'])
})

t.test('forwards the last line of a destroyed stream', async (t) => {
  const { lines, stream, write } = printedOf()
  await write('last')
  await once(stream.destroy(), 'close')
  t.strictSame(lines, ['last'])
})

t.test('long lines are subject to the same lines-per-second limit as short ones', async (t) => {
  const { lines, write } = printedOf()
  await write(`${full}y\n`.repeat(101))
  t.equal(lines.filter((line) => line === full + mark).length, 100)
})

t.test('limits the number of lines per second', async (t) => {
  const { lines, clock, write } = printedOf()
  await write('x\n'.repeat(5_000))
  t.equal(lines.length, 101)
  t.match(lines.at(-1), /further lines are dropped/)
  clock.now = 1_000
  await write('again\n')
  t.equal(lines.at(-1), 'again')
})

t.test('RateLimit allows a fixed number of events per second', async (t) => {
  const rate = new RateLimit(2)
  t.strictSame(
    [0, 1, 999, 1_000, 1_001, 1_002].map((now) => rate.tryAcquire(now)),
    [true, true, false, true, true, false],
  )
  t.equal(rate.count, 3)
})
