//! Joins a stage and the server under its `server:` into one stage.
//!
//! A deploy stage's inputs become inputs of the evaluation, so they are pinned, fetched, authorized and
//! kept like any other. An inline server has no inputs but those of its client.

use std::collections::BTreeSet;

use runyard_types::{ByteSize, Constraints, GpuRequest, Name, Resources};

use crate::model::{EvaluationServer, InlineServer, Input, ModelRef, Protocol, Source, Stage};

/// Returns the evaluation `client` with the server of `stage`, in which its model replaces `aliases`.
///
/// # Errors
/// Fails if `stage` serves none of the aliases, or an input's name is unsuitable.
pub fn with_server(
    client: &Stage,
    stage: &Stage,
    aliases: &BTreeSet<ModelRef>,
) -> Result<Stage, String> {
    let deploy =
        stage.deploy().filter(|it| it.protocol != Protocol::None && it.options.publish.is_none());
    let deploy = deploy.ok_or_else(|| format!("`{}` runs no HTTP or gRPC server", stage.name))?;
    let mut joined = client.client().into_owned();
    check_input_names(&joined)?;

    let server = EvaluationServer {
        stage: stage.clone(),
        aliases: aliases.clone(),
        client_resources: joined.resources.clone(),
        inline: None,
    };
    let model = Input::new(Source::Model(deploy.model.clone()));
    let (replaced, kept): (Vec<_>, Vec<_>) = (stage.inputs.iter())
        .map(|(name, input)| (format!("{}{name}", EvaluationServer::PREFIX), input))
        .chain([(EvaluationServer::MODEL_INPUT.to_owned(), &model)])
        .partition(|(_, input)| server.replaces(&input.source));
    if replaced.is_empty() {
        return Err(format!(
            "`{}` uses no alias to which a gate promotes the model of `{}`",
            stage.name, client.name
        ));
    }

    for (name, input) in kept {
        let name = Name::new(&name)
            .map_err(|_| format!("the input name `{name}` is too long; shorten it"))?;
        joined.inputs.insert(name, input.clone());
    }
    joined.resources = joint_resources(&server.client_resources, &stage.resources);
    joined.server = Some(Box::new(server));
    Ok(joined)
}

/// Gives `client` the inline server that `stage` and `inline` define. It does so even if it
/// fails, so that the parser reports no further errors about a missing server.
pub(crate) fn add_inline_server(
    client: &mut Stage,
    stage: Stage,
    inline: InlineServer,
) -> Result<(), String> {
    // Whatever asks which parameters choose a task's image or resources asks the client.
    client.chosen_by.image.extend(stage.chosen_by.image.iter().cloned());
    client.chosen_by.resources.extend(stage.chosen_by.resources.iter().cloned());
    let joint = joint_inline_resources(&client.resources, &stage.resources);
    let client_resources = client.resources.clone();
    let (aliases, inline) = (BTreeSet::new(), Some(inline));
    client.server = Some(Box::new(EvaluationServer { stage, aliases, client_resources, inline }));
    client.resources = joint?;
    check_input_names(client)
}

fn check_input_names(client: &Stage) -> Result<(), String> {
    match client.inputs.keys().find(|name| EvaluationServer::reserves_input(name.as_str())) {
        Some(name) => Err(format!("the input name `{name}` is reserved for the server; rename it")),
        None => Ok(()),
    }
}

/// Returns the combined resources. The GPUs are the server's, whose constraints win a conflict.
fn joint_resources(client: &Resources, server: &Resources) -> Resources {
    let mut joint = server.clone();
    // The client and the server mostly wait for each other, so they can share CPUs.
    joint.cpu = client.cpu.max(server.cpu);
    joint.memory = ByteSize(client.memory.0.saturating_add(server.memory.0));
    if let Some(own) = &client.constraints {
        joint.constrain(|constraints| {
            constraints.arch = constraints.arch.or(own.arch);
            constraints.tolerations.extend(own.tolerations.iter().cloned());
            for (key, values) in &own.labels {
                constraints.labels.entry(key.clone()).or_insert_with(|| values.clone());
            }
        });
    }
    joint
}

/// Returns the combined resources of a client and a server that each have their own GPUs. One request
/// places both, so what either says of the node or of the kind of GPU applies to both.
fn joint_inline_resources(client: &Resources, server: &Resources) -> Result<Resources, String> {
    let mut joint = joint_resources(client, server);
    let (own, other) = (&client.gpu, &server.gpu);
    joint.gpu = if own.count == 0 {
        other.clone()
    } else if other.count == 0 {
        own.clone()
    } else if [own, other].iter().any(|gpu| gpu.share.is_some() || gpu.mig.is_some()) {
        return Err(
            "a stage and its server that both have GPUs must each have whole ones".to_owned()
        );
    } else {
        GpuRequest {
            count: own.count.saturating_add(other.count),
            models: agreed("GPU models", &own.models, &other.models)?,
            memory: agreed("GPU memory", &own.memory, &other.memory)?,
            whole_words: own.whole_words || other.whole_words,
            share: None,
            mig: None,
        }
    };

    let [own, other]: [Constraints; 2] =
        [client, server].map(|it| it.constraints.as_deref().cloned().unwrap_or_default());
    for (key, values) in &own.labels {
        agreed(
            &format!("values of the label `{key}`"),
            values,
            other.labels.get(key).unwrap_or(values),
        )?;
    }
    agreed("architectures", &own.arch, &other.arch)?;
    let driver = agreed("drivers", &own.driver, &other.driver)?;
    let cuda = agreed("CUDA versions", &own.cuda, &other.cuda)?;
    let capability =
        agreed("compute capabilities", &own.compute_capability, &other.compute_capability)?;
    joint.constrain(|it| (it.driver, it.cuda, it.compute_capability) = (driver, cuda, capability));
    Ok(joint)
}

/// Returns the value that one side states, or both.
fn agreed<T: Clone + Default + PartialEq>(subject: &str, one: &T, other: &T) -> Result<T, String> {
    if *one == T::default() {
        Ok(other.clone())
    } else if *other == T::default() || one == other {
        Ok(one.clone())
    } else {
        Err(format!("a stage and its server run on one node, but ask for different {subject}"))
    }
}
