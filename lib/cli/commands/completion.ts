import { type Command, Argument } from 'commander'
import { formatExamples } from '../common/peer-command.js'
import { print } from '../common/output.js'

/** Adds the `completion` command, which prints a shell completion script. */
export function completion(program: Command): void {
  program
    .command('completion')
    .description('print a shell completion script')
    .addArgument(new Argument('<shell>').choices(['bash', 'zsh']))
    .addHelpText(
      'after',
      `\nFor bash, add this to ~/.bashrc:\n  source <(telepathine completion bash)\n` +
        `For zsh, add this to ~/.zshrc after compinit:\n  source <(telepathine completion zsh)\n` +
        formatExamples('completion bash'),
    )
    .action((shell: 'bash' | 'zsh') => print(shell === 'bash' ? bashScript(program) : zshScript(program)))
}

/** The completion candidates for one command. */
interface Completions {
  readonly name: string
  readonly options: string
  /** The allowed values of each option, such as `['--preset', 'local lan wan']`. */
  readonly values: readonly (readonly [option: string, words: string])[]
  /** The allowed values of the first argument, if it has a fixed set. */
  readonly firstArgument: string
}

function listCompletions(program: Command): Completions[] {
  const commands = program.commands.map((command) => {
    const options = command.createHelp().visibleOptions(command)
    const choosing = options.filter(({ long, argChoices }) => long && argChoices)
    return {
      name: command.name(),
      options: options.map((option) => option.long ?? option.short ?? '').join(' '),
      values: choosing.map(({ long = '', argChoices = [] }) => [long, argChoices.join(' ')] as const),
      firstArgument: command.registeredArguments[0]?.argChoices?.join(' ') ?? '',
    }
  })
  const names = commands.map(({ name }) => name).join(' ')
  return [...commands, { name: 'help', options: '', values: [], firstArgument: names }]
}

/** Returns the program's top-level options, separated by spaces. */
function globalOptions(program: Command): string {
  return program
    .createHelp()
    .visibleOptions(program)
    .map((option) => option.long ?? option.short ?? '')
    .join(' ')
}

function bashScript(program: Command): string {
  const commands = listCompletions(program)
  const cases = commands.flatMap(({ name, options, values, firstArgument }) => [
    ...values.map(([option, words]) => `    ${name}:*:${option}) words='${words}' ;;`),
    ...(options === '' ? [] : [`    ${name}:-*:*) words='${options}' ;;`]),
    ...(firstArgument === '' ? [] : [`    ${name}:*:${name}) words='${firstArgument}' ;;`]),
  ])
  return `_telepathine() {
  local words='' word="\${COMP_WORDS[COMP_CWORD]}" before="\${COMP_WORDS[COMP_CWORD-1]}"
  case "\${COMP_WORDS[1]}:$word:$before" in
${cases.join('\n')}
  esac
  [ "$COMP_CWORD" -eq 1 ] && words='${commands.map(({ name }) => name).join(' ')} ${globalOptions(program)}'
  COMPREPLY=($(compgen -W "$words" -- "$word"))
}
complete -o default -F _telepathine telepathine`
}

function zshScript(program: Command): string {
  const quote = (text: string): string => `'${text.replaceAll("'", String.raw`'\''`).replaceAll(':', String.raw`\:`)}'`
  const names = program.commands.map((command) => `    ${quote(command.name())}:${quote(command.description())}`)
  const cases = listCompletions(program).flatMap(({ name, options, values, firstArgument }) => [
    ...values.map(([option, words]) => `    ${name}:*:${option}) compadd -- ${words} ;;`),
    ...(options === '' ? [] : [`    ${name}:-*:*) compadd -- ${options} ;;`]),
    ...(firstArgument === '' ? [] : [`    ${name}:*:${name}) compadd -- ${firstArgument} ;;`]),
  ])
  return `#compdef telepathine
_telepathine() {
  local -a commands
  commands=(
${names.join('\n')}
    'help':'display help for command'
  )
  if (( CURRENT == 2 )); then
    if [[ "$PREFIX" == -* ]]; then
      compadd -- ${globalOptions(program)}
    else
      _describe command commands
    fi
    return
  fi
  case "$words[2]:$PREFIX:$words[CURRENT-1]" in
${cases.join('\n')}
    *) _files ;;
  esac
}
compdef _telepathine telepathine`
}
