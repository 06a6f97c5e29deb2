/** Tests the GraphQL recipe in docs/recipes.md with more messages than its own example sends. */
import t from 'tap'
import { GuideRunner } from '../fixtures/guide-runner.js'
import { readPage } from '../fixtures/markdown.js'

const recipe = readPage('docs/recipes.md').blocks.find(({ code }) => code.includes('createYoga'))!

/** Subscribes on the recipe's server, publishes a burst, and prints the number of messages received. */
const burst = (count: number): string => `${recipe.code.slice(0, recipe.code.indexOf('const stops'))}
const stop = await startServer(9000, [])
const { body } = await fetch('http://127.0.0.1:9000/graphql?query=subscription{posted}', {
  headers: { accept: 'text/event-stream' },
})
const publisher = await new Telepathine(0, [':9000']).start().joined()
for (let i = 1; i <= ${count}; i++) void pubsub(publisher).publish('posts', { posted: i < ${count} ? 'more' : 'last' })
let received = ''
for await (const text of body.pipeThrough(new TextDecoderStream())) if ((received += text).includes('last')) break
console.log(received.match(/"posted"/g).length)
await Promise.all([stop(), publisher.stop()])
`

t.test('a subscriber receives every message of a burst', async (t) => {
  const runner = await GuideRunner.create(t)
  await runner.follow({ ...recipe, code: burst(9_000), prints: '9000\n' })
  await runner.leave()
})
