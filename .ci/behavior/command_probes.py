"""Derives command lines from the help of both binaries."""

from collections.abc import Iterator

from command_recipes import COMMAND_VALUES, CONNECTION, IDS, NOT_RUN, RECIPES, VALUES, Recipe
from fixture import APP_ACCESSOR
from probes import Command, Phase, Probe
from scratch import SPARE_ACCESSOR
from usage import Option, Usage


def command_probes(usages: list[Usage], gaps: list[str]) -> Iterator[Probe]:
    """Yields the probes of all commands. Adds to `gaps` each command without a recipe or an option's value."""
    commands: Usage = {}
    for usage in usages:
        for name, options in usage.items():
            commands[name] = commands.get(name, {}) | options
    gaps += [f"the recipe for lictor {name} matches no command" for name in RECIPES.keys() - commands.keys()]
    tried: dict[tuple[str, str], str] = {}
    for name, options in commands.items():
        if name in NOT_RUN:
            continue
        if not (recipe := RECIPES.get(name)):
            gaps.append(f"lictor {name} needs an entry in RECIPES or NOT_RUN of command_recipes.py")
            continue
        run = [option for option in options.values() if f"{name} {option.name}" not in NOT_RUN]
        # Related commands share the code of these options, and a start of the binary is expensive.
        family = name.rpartition(" ")[0] or name
        shared = {option.name for option in run if not option.is_supported or option.name == "-meta"}
        run = [it for it in run if it.name not in shared or tried.setdefault((family, it.name), name) == name]
        variations = [found for option in run for found in variations_of(name, recipe, option, gaps)]
        # An option that only one binary has would make the whole group fail on the other.
        common = [option for option in run if all(option.name in usage.get(name, options) for usage in usages)]
        neutral = tuple(found for option in common for found in neutral_variations_of(option, recipe))
        narrow = ["app", "services"] if "-token" in options else []
        for position, form in enumerate(recipe.forms):
            is_varied = position == 0 and not recipe.is_slow
            singles = [
                (token, "") for token in [recipe.token, *narrow[: 2 if name.startswith(("catalog", "watch")) else 1]]
            ]
            singles += [
                (recipe.token, variation) for variation in variations if is_varied and variation not in form.split()
            ]
            groups = (neutral,) if is_varied and neutral else ()
            phase = recipe.phase or (Phase.WRITES if recipe.area else Phase.READS)
            must_succeed = position == 0 and not recipe.fails
            yield Probe(
                name, Command(name, form), tuple(singles), groups, recipe.area, phase, recipe.detail, must_succeed
            )


def variations_of(command: str, recipe: Recipe, option: Option, gaps: list[str]) -> list[str]:
    if option.is_connection:
        if option.name not in CONNECTION:
            gaps.append(f"lictor {command} {option.name} needs an entry in CONNECTION of command_recipes.py")
        return []
    if not option.value:
        # The help does not say whether an unsupported option has a value, but "true" suits both kinds.
        return [option.name if option.is_supported else f"{option.name}=true"]
    values = COMMAND_VALUES.get(f"{command} {option.name}")
    if values is None:
        values = ids_of(command, recipe, option) or VALUES.get(option.name) or VALUES.get(option.value)
    if values is None:
        gaps.append(f"lictor {command} {option.name}=<{option.value}> needs an entry in VALUES of command_recipes.py")
    return [f"{option.name}={value}" for value in values or ()]


def neutral_variations_of(option: Option, recipe: Recipe) -> list[str]:
    if option.is_connection:
        return [CONNECTION[option.name]] if option.name in CONNECTION else []
    is_unset_switch = option.is_supported and not option.value and option.name not in recipe.forms[0].split()
    return [f"{option.name}=false"] if is_unset_switch else []


def ids_of(command: str, recipe: Recipe, option: Option) -> tuple[str, ...]:
    """Returns the full ID and a prefix of each object that the option can name."""
    if option.value != "id":
        return ()
    # `-id` names the object of the command, which a write changes. Other options only refer to an object.
    is_own = option.name == "-id"
    kind = next((kind for kind in IDS if kind in (command if is_own else option.name)), None)
    is_changed = is_own and recipe.area is not None
    names = {"owner": "spare", "accessor": SPARE_ACCESSOR} if is_changed else {"owner": "app", "accessor": APP_ACCESSOR}
    ids = [template.format(**names) for template in IDS[kind]] if kind else []
    return (*ids, *(f"{full[:-1]}:prefix@" if full.startswith("@") else full[:8] for full in ids))
