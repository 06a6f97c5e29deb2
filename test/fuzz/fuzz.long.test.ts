import sinon from 'sinon'
import t from 'tap'
import { PullResponse } from '../../lib/gossip/bulk/pull-response.js'
import { PullReassembler } from '../../lib/gossip/wire/pull.js'
import { BlockCoverage } from './coverage.js'
import { compressedStreams, readCompressedStream } from './frames.js'
import { corpusOf, Crash, Fuzzer } from './fuzzer.js'
import { targets } from './targets.js'

for (const [name, target] of Object.entries(targets)) {
  t.test(`the ${name} fuzz target survives its sample inputs, its saved corpus and 1,000 mutations`, async (t) => {
    const fuzzer = new Fuzzer(target, corpusOf(name), Number(process.env['FC_SEED'] ?? 1))
    fuzzer.replay()
    for (let i = 0; i < 4; i++) fuzzer.run()
    t.ok(fuzzer.inputs > 1_000)
  })
}

t.test('mutated inputs for the pulls fuzz target reach Reassembler.add() and PullResponse.send()', async (t) => {
  const spies = [sinon.spy(PullReassembler.prototype, 'add'), sinon.spy(PullResponse.prototype, 'send')]
  t.teardown(() => sinon.restore())
  new Fuzzer(targets['pulls']!, [], 1).run()
  for (const spy of spies) t.ok(spy.callCount > 5, `${spy.callCount} calls`)
})

t.test('the valid sample inputs for the compression fuzz target are accepted and decompressed', async (t) => {
  for (const seed of compressedStreams()) {
    const { outcome, frames } = readCompressedStream(seed)
    t.equal(outcome, false, 'is neither rejected nor incomplete')
    t.ok(frames.some((frame) => frame.length >= 2_048))
  }
})

/**
 * A deliberate bug that is triggered only by one three-byte prefix, so a fuzzer has to discover it one byte at a time.
 */
function planted(bytes: Uint8Array): void {
  if (bytes[0] !== 0xc1) return
  if (bytes[1] !== 0xf5) return
  if (bytes[2] === 0xdd) throw new Error('planted')
}

t.test('coverage-guided fuzzing finds a bug that needs three specific bytes', async (t) => {
  const target = { seeds: [Buffer.from('something else')], make: () => planted }
  const coverage = new BlockCoverage('/test/fuzz/')
  t.teardown(() => coverage.stop())
  const guided = new Fuzzer(target, [], 1)
  const crash = t.throws(() => {
    for (let i = 0; i < 4_000; i++) guided.run(coverage)
  }) as unknown as Crash
  t.type(crash, Crash)
  t.match(crash.message, /^planted: wfXd/)
  t.strictSame([...crash.input.subarray(0, 3)], [0xc1, 0xf5, 0xdd])
})
