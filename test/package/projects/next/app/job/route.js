// Runs a job on the queue whose URL is in the `QUEUE` environment variable, and responds with the job's outcome.
import { Telepathine } from 'telepathine'
import { Dispatcher, openQueue } from 'telepathine/work'

export async function POST() {
  const queue = await openQueue(process.env.QUEUE)
  const peer = await new Telepathine(0).start().ready()
  const work = new Dispatcher(peer, { queue })
  work.serve('double', (n) => 2 * n, { durable: true })
  const outcome = await work.outcome(await work.enqueue('double', 21))
  await peer.stop()
  await queue.close()
  return Response.json(outcome)
}
